//go:build linux

package main

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/kubemark/exposition"
	"github.com/pebbledash/pebbledash/pkg/testing/kubeclient"
)

// callTimeout equals kube-apiserver's timeout for requests other than watches.
const callTimeout = time.Minute

// client talks to kube-apiserver on connections of its own. It counts failed calls, and does not retry them.
type client struct {
	kubeclient.Client
	callStats *callStats
}

func newClient(c *cluster, stats *callStats) *client {
	return &client{kubeclient.New(apiURL, c.token, c.creds.Certificate()), stats}
}

// patch is a JSON merge patch.
type patch string

// do sends one request and records it in c.callStats. If answer is not nil, the response is decoded into it.
func (c *client) do(ctx context.Context, kind, method, path string, body, answer any) error {
	timed, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	began := time.Now()
	err := c.exchange(timed, method, path, body, answer)
	if ctx.Err() == nil { // Calls that this program cancelled do not count.
		c.callStats.add(kind, time.Since(began), err)
	}
	return err
}

func (c *client) exchange(ctx context.Context, method, path string, body, answer any) error {
	contentType := "application/json"
	if p, ok := body.(patch); ok {
		body = string(p)
		contentType = "application/merge-patch+json"
	}
	resp, err := c.Open(ctx, method, path, contentType, body)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if answer == nil {
		_, err = io.Copy(io.Discard, resp.Body)
		return err
	}
	return json.NewDecoder(resp.Body).Decode(answer)
}

// readyNodes returns the number of nodes that are ready.
func (c *client) readyNodes(ctx context.Context) (int, error) {
	var list struct{ Items []node }
	if err := c.exchange(ctx, http.MethodGet, "/api/v1/nodes", nil, &list); err != nil {
		return 0, err
	}
	ready := 0
	for _, n := range list.Items {
		if n.isReady() {
			ready++
		}
	}
	return ready, nil
}

// count returns the number of objects in a collection, and reads only one of them.
func (c *client) count(ctx context.Context, collection string) (int, error) {
	var list struct {
		Metadata struct{ RemainingItemCount int }
		Items    []struct{}
	}
	err := c.exchange(ctx, http.MethodGet, collection+"?limit=1", nil, &list)
	return len(list.Items) + list.Metadata.RemainingItemCount, err
}

// The histograms that are read from kube-apiserver.
const (
	// requestHistogram measures requests to kube-apiserver.
	requestHistogram = "apiserver_request_duration_seconds"
	// sliHistogram measures requests as the SLOs do: it excludes time in webhooks and queues. Its lowest bucket is
	// 50 ms.
	sliHistogram = "apiserver_request_sli_duration_seconds"
	// storeHistogram measures kube-apiserver's requests to the store.
	storeHistogram = "etcd_request_duration_seconds"
)

// metrics scrapes requestHistogram, sliHistogram and storeHistogram from kube-apiserver.
func (c *client) metrics(ctx context.Context) ([]exposition.Sample, error) {
	resp, err := c.Get(ctx, "/metrics")
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	return exposition.Parse(resp.Body, func(name string) bool {
		return strings.HasPrefix(name, requestHistogram) || strings.HasPrefix(name, sliHistogram) || strings.HasPrefix(name, storeHistogram)
	})
}
