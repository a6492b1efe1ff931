package convert

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// load writes at every member. finish stops that, and checks that every member has each acknowledged write.
func (c *cluster) load() (finish func()) {
	var writers sync.WaitGroup
	var acknowledged sync.Map
	ctx, cancel := context.WithCancel(c.t.Context())
	for i := range c.members {
		client := c.client(i)
		writers.Go(func() {
			pace := clock.Real{}.NewTicker(10 * time.Millisecond)
			defer pace.Stop()
			for n := 0; ctx.Err() == nil; n++ {
				key := fmt.Sprint("/registry/", []string{"pods", "secrets", "events"}[n%3], "/", i, "/", n)
				value := strings.Repeat(key, 1+n%200)
				if r, err := client.Put(ctx, key, value); err == nil {
					acknowledged.Store(key, fmt.Sprint(r.Header.Revision, value))
				}
				<-pace.C()
			}
		})
	}
	return func() {
		cancel()
		writers.Wait()
		for i := range c.members {
			stored := map[any]string{}
			for _, kv := range must(c.client(i).Get(c.ctx(), "", clientv3.WithPrefix())).Kvs {
				stored[string(kv.Key)] = fmt.Sprint(kv.ModRevision, string(kv.Value))
			}
			for key, want := range acknowledged.Range {
				require.Equal(c.t, want, stored[key])
			}
			c.t.Log("keys:", len(stored))
		}
	}
}

// awaitWrite waits for a write of the load at the given member.
func (c *cluster) awaitWrite(i int) {
	client := c.client(i)
	defer func() { _ = client.Close() }()
	require.NotEmpty(c.t, (<-client.Watch(c.ctx(), fmt.Sprint("/registry/pods/", i), clientv3.WithPrefix())).Events)
}
