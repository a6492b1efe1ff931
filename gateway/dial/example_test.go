package dial_test

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

func ExampleFirst() {
	endpoint, stop := server.MustStartTemporary() // or "http://127.0.0.1:2379"
	defer stop()

	cfg := dial.Config{Endpoints: []string{endpoint}, DialTimeout: time.Minute}
	conn, err := dial.First(context.Background(), cfg, func(ctx context.Context, conn *grpc.ClientConn) error {
		resp, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("greeting"), Value: []byte("hello")})
		if err == nil {
			fmt.Println("written at revision", resp.Header.Revision)
		}
		return err
	})
	if err != nil {
		panic(err)
	}
	defer conn.Close()
	// Output: written at revision 2
}
