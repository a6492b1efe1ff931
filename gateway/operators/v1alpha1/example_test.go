package v1alpha1_test

import (
	"context"
	"fmt"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/rest"

	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// This example lists the members of a cluster with client-go.
func Example() {
	urls, err := server.FreeURLs(1) // or "http://127.0.0.1:2383"
	if err != nil {
		panic(err)
	}
	_, stop := server.MustStartTemporary("--listen-operators-urls=" + urls[0])
	defer stop()

	scheme := runtime.NewScheme()
	if err := v1alpha1.AddToScheme(scheme); err != nil {
		panic(err)
	}
	client, err := rest.RESTClientFor(&rest.Config{
		Host:    urls[0],
		APIPath: "/apis",
		ContentConfig: rest.ContentConfig{
			GroupVersion:         &v1alpha1.GroupVersion,
			NegotiatedSerializer: serializer.NewCodecFactory(scheme).WithoutConversion(),
		},
	})
	if err != nil {
		panic(err)
	}
	var members v1alpha1.ClusterMemberList
	if err := client.Get().Resource("clustermembers").Do(context.Background()).Into(&members); err != nil {
		panic(err)
	}
	for _, m := range members.Items {
		fmt.Println(m.Status.Role, m.Status.Connected)
	}
	// Output:
	// Leader true
}
