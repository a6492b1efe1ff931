package backupclient_test

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/pebbledash/pebbledash/gateway/backupclient"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/backup"
)

func ExampleRun() {
	endpoint, stop := server.MustStartTemporary() // or "http://127.0.0.1:2379"
	defer stop()
	dir, err := os.MkdirTemp("", "backups-")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)

	ctx := context.Background()
	repository, err := backup.OpenOrCreate(ctx, backup.Config{Dir: dir})
	if err != nil {
		panic(err)
	}
	creation, err := repository.Create(ctx)
	if err != nil {
		panic(err)
	}
	defer creation.Close()
	from := dial.Config{Endpoints: []string{endpoint}, DialTimeout: time.Minute}
	manifest, err := backupclient.Run(ctx, from, creation, backupclient.Options{})
	if err != nil {
		panic(err)
	}
	fmt.Println("backed up revision", manifest.Revision)
	// Output: backed up revision 1
}
