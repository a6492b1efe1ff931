package migrate_test

import (
	"context"
	"fmt"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/gateway/migrate"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// This example copies a cluster until the destination has caught up, and then finishes the migration.
func Example() {
	source, stopSource := server.MustStartTemporary() // In a real migration, source is the URL of your etcd.
	defer stopSource()
	destination, stopDestination := server.MustStartTemporary()
	defer stopDestination()
	client, err := clientv3.NewFromURL(source)
	if err != nil {
		panic(err)
	}
	defer client.Close()
	ctx := context.Background()
	if _, err := client.Put(ctx, "greeting", "hello"); err != nil {
		panic(err)
	}
	dir, err := os.MkdirTemp("", "migrate-")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)

	copying, stopCopying := context.WithCancel(ctx)
	defer stopCopying()
	cfg := migrate.Config{
		From:    migrate.Endpoint{URLs: []string{source}},
		To:      migrate.Endpoint{URLs: []string{destination}},
		WorkDir: dir,
		Clock:   clock.Real{},
		Report: func(p migrate.Progress) {
			if p.Phase == migrate.InStep {
				stopCopying()
			}
		},
		OnRetry: func(err error) { fmt.Fprintln(os.Stderr, "retrying:", err) },
	}
	if err := migrate.Run(copying, cfg); copying.Err() == nil {
		panic(err)
	}

	// Before you call Finish, stop all clients that write to the source.
	done, err := migrate.Finish(ctx, cfg, false)
	if err != nil {
		panic(err)
	}
	fmt.Println("both clusters are at revision", done.Revision)
	// Output: both clusters are at revision 2
}
