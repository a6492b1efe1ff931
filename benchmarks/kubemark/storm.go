//go:build linux

package main

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"net/http"
	"sync"
	"time"
)

const (
	stormWriters = 128
	// stormObjectBytes is large, so that a storm fills the disk before kube-apiserver fills the processors.
	stormObjectBytes = 64 << 10

	eventsPath  = "/api/v1/namespaces/default/events"
	widgetsPath = "/apis/example.com/v1/namespaces/default/widgets"
)

func stormEvent(text string) object {
	return object{
		"apiVersion": "v1", "kind": "Event", "metadata": object{"generateName": "storm-"},
		"involvedObject": object{"kind": "Pod", "namespace": "default", "name": "storm"}, "message": text,
	}
}

func widget(text string) object {
	return object{"apiVersion": "example.com/v1", "kind": "Widget", "metadata": object{"generateName": "storm-"}, "report": text}
}

// randomText returns n random bytes in Base64.
func randomText(n int) string {
	b := make([]byte, n)
	_, _ = rand.Read(b) // It never fails.
	return base64.StdEncoding.EncodeToString(b)
}

// defineWidgets creates the custom resource of the scenario "runaway".
func defineWidgets(ctx context.Context, c *client) error {
	return c.exchange(ctx, http.MethodPost, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", object{
		"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": object{"name": "widgets.example.com"},
		"spec": object{
			"group": "example.com", "scope": "Namespaced", "names": object{"plural": "widgets", "kind": "Widget"},
			"versions": []object{{"name": "v1", "served": true, "storage": true, "schema": object{
				"openAPIV3Schema": object{"type": "object", "properties": object{"report": object{"type": "string"}}},
			}}},
		},
	}, nil)
}

// storm creates objects as fast as the cluster takes them, until ctx is done.
func storm(ctx context.Context, c *client, path string, newObject func(text string) object) {
	var writers sync.WaitGroup
	for range stormWriters {
		writers.Go(func() {
			for ctx.Err() == nil {
				if c.do(ctx, "the storm", http.MethodPost, path, newObject(randomText(stormObjectBytes*3/4)), nil) != nil {
					pause(ctx, time.Second)
				}
			}
		})
	}
	writers.Wait()
}
