package searchpb_test

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/gateway/searchpb"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// This example finds ConfigMaps by a label. It uses the connection of etcd's client.
func ExampleSearchClient() {
	endpoint, stop := server.MustStartTemporary() // or "http://127.0.0.1:2379"
	defer stop()
	client, err := clientv3.NewFromURL(endpoint)
	if err != nil {
		panic(err)
	}
	defer client.Close()
	ctx := context.Background()
	for name, tier := range map[string]string{"nginx": "web", "postgres": "db"} {
		object := fmt.Sprintf(`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"labels":{"tier":%q}}}`, tier)
		if _, err := client.Put(ctx, "/registry/configmaps/shop/"+name, object); err != nil {
			panic(err)
		}
	}

	search := searchpb.NewSearchClient(client.ActiveConnection())
	resp, err := search.Find(ctx, &searchpb.FindRequest{Query: "kind:cm tier=db"})
	if err != nil {
		panic(err)
	}
	for _, o := range resp.Objects {
		fmt.Println(o.Resource, o.Namespace, o.Name)
	}
	// Output:
	// configmaps shop postgres
}
