package historypb_test

import (
	"context"
	"errors"
	"fmt"
	"io"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// This example lists the versions of a key. It uses the connection of etcd's client.
func ExampleHistoryClient() {
	endpoint, stop := server.MustStartTemporary() // or "http://127.0.0.1:2379"
	defer stop()
	client, err := clientv3.NewFromURL(endpoint)
	if err != nil {
		panic(err)
	}
	defer client.Close()
	ctx := context.Background()
	for _, value := range []string{"red", "green"} {
		if _, err := client.Put(ctx, "light", value); err != nil {
			panic(err)
		}
	}

	history := historypb.NewHistoryClient(client.ActiveConnection())
	stream, err := history.Versions(ctx, &historypb.VersionsRequest{Key: []byte("light")})
	if err != nil {
		panic(err)
	}
	for {
		resp, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			panic(err)
		}
		for _, v := range resp.Versions {
			fmt.Printf("revision %d: %s\n", v.Revision, v.Value)
		}
	}
	// Output:
	// revision 2: red
	// revision 3: green
}
