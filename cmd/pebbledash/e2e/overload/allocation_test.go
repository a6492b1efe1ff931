//go:build linux

package overload

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestAllocationOfLargeWrites bounds the bytes that each of three members allocates for a value, while it sends the value
// and its predecessor to a watcher.
func TestAllocationOfLargeWrites(t *testing.T) {
	const (
		writers    = 12
		rounds     = 150
		valueBytes = 15 << 10
		// A member needs one copy for the event, and a third for its share of the requests. The compressed entries, and
		// forwarding, make up most of the rest.
		maxCopies = 4.8
	)
	// The long election timeout prevents elections on a busy machine.
	members := server.RunCluster(t, server.Config{Binary: server.PebbledashOnly(t).Path, Args: []string{"--election-timeout=5000"}}, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	var clients []*clientv3.Client
	var watches []clientv3.WatchChan
	for _, m := range members {
		client := etcdclient.New(t, clientv3.Config{}, m.Endpoint())
		watch := client.Watch(ctx, "/registry/pods/", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
		require.True(t, (<-watch).Created)
		clients = append(clients, client)
		watches = append(watches, watch)
	}
	// load writes values that compress to a quarter, and waits for their events.
	load := func(rounds int) {
		var all errgroup.Group
		for w := range writers {
			all.Go(func() (err error) {
				part := make([]byte, valueBytes/4)
				for i := 0; i < rounds && err == nil; i++ {
					for j := range part {
						part[j] = '0' + rand.N[byte](64)
					}
					_, err = clients[w%len(clients)].Put(ctx, fmt.Sprint("/registry/pods/a/", w), string(bytes.Repeat(part, 4)))
				}
				return err
			})
		}
		for _, watch := range watches {
			for events := 0; events < writers*rounds; {
				r, ok := <-watch
				require.True(t, ok)
				require.NoError(t, r.Err())
				for _, e := range r.Events {
					require.True(t, e.IsCreate() || len(e.PrevKv.Value) == valueBytes)
					events++
				}
			}
		}
		require.NoError(t, all.Wait())
	}

	load(rounds / 5) // This fills the pools of buffers.
	var before []float64
	for _, m := range members {
		before = append(before, allocatedBytes(t, m))
	}
	load(rounds)
	for i, m := range members {
		copies := (allocatedBytes(t, m) - before[i]) / (writers * rounds * valueBytes)
		t.Logf("%s allocates %.1f times a value's size", m.Name(), copies)
		assert.Less(t, copies, maxCopies)
	}
}

func allocatedBytes(t *testing.T, m *server.Server) float64 {
	t.Helper()
	page, err := server.Fetch(t.Context(), nil, m.Endpoint()+"/metrics")
	require.NoError(t, err)
	match := regexp.MustCompile(`(?m)^go_memstats_alloc_bytes_total (\S+)$`).FindStringSubmatch(page)
	require.NotNil(t, match)
	total, err := strconv.ParseFloat(match[1], 64)
	require.NoError(t, err)
	return total
}
