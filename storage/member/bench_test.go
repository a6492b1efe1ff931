package member_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/sysmon"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// open opens a single member on the machine's disk.
func open(b *testing.B) *member.Member {
	b.Helper()
	m, err := member.Open(b.Context(), member.Config{
		Dir: b.TempDir(), Name: "a", InitialCluster: "a=http://127.0.0.1:2380",
	})
	require.NoError(b, err)
	<-m.Ready()
	b.Cleanup(func() { require.NoError(b, m.Close()) })
	return m
}

// BenchmarkPut measures a put in the storage layer, without gRPC.
func BenchmarkPut(b *testing.B) {
	for _, clients := range []int{1, 64, 512} {
		b.Run(fmt.Sprintf("clients=%d", clients), func(b *testing.B) {
			m := open(b)
			value := make([]byte, 256)
			_, _ = rand.Read(value)
			runClients(b, clients, func(client, i int) error {
				_, err := m.Do(b.Context(), &evaluate.Put{
					Key: fmt.Appendf(nil, "/registry/pods/%03d/%06d", client, i%1000), Value: value,
				}, evaluate.TableVersion{})
				return err
			})
		})
	}
}

// BenchmarkGet measures a linearizable get in the storage layer.
func BenchmarkGet(b *testing.B) {
	m := open(b)
	const keys = 10_000
	for i := range keys {
		op := &evaluate.Put{Key: fmt.Appendf(nil, "/registry/pods/%06d", i), Value: make([]byte, 1024)}
		go func() { _, _ = m.Do(b.Context(), op, evaluate.TableVersion{}) }()
	}
	runClients(b, 16, func(client, i int) error {
		_, err := m.Read(b.Context(), &evaluate.Range{
			Key: fmt.Appendf(nil, "/registry/pods/%06d", (client*7919+i)%keys),
		}, false, evaluate.TableVersion{})
		return err
	})
}

// runClients runs b.N calls, spread over the given number of clients.
func runClients(b *testing.B, clients int, call func(client, i int) error) {
	b.Helper()
	b.ReportAllocs()
	b.ResetTimer()
	var wg sync.WaitGroup
	for c := range clients {
		n := b.N / clients
		if c < b.N%clients {
			n++
		}
		wg.Go(func() {
			for i := range n {
				if err := call(c, i); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	b.StopTimer()
}

// BenchmarkCluster sends puts to all three members, in batches as the gateway does. The members share the process,
// so the reported CPU time is their sum.
func BenchmarkCluster(b *testing.B) {
	for name, groups := range map[string]string{"groups=1": "", "groups=4": route.DefaultResourceGroups} {
		for _, clients := range []int{3, 512} {
			b.Run(fmt.Sprintf("%s/clients=%d", name, clients), func(b *testing.B) { benchmarkCluster(b, groups, clients) })
		}
	}
}

func benchmarkCluster(b *testing.B, groups string, clients int) {
	b.Helper()
	registry := prometheus.NewRegistry()
	members := openCluster(b, groups, registry)
	value := make([]byte, 256)
	_, _ = rand.Read(value)
	var left atomic.Int64
	left.Store(int64(b.N))
	var running sync.WaitGroup
	b.ReportAllocs()
	before := sysmon.CPUTime()
	synced := syncsOf(b, registry)
	b.ResetTimer()
	for _, m := range members {
		w := &benchWriter{m: m, left: &left, value: value, running: &running, fatal: b.Error}
		ps := make([]*group.Proposal, clients/len(members))
		for client := range ps {
			ps[client] = new(group.Proposal)
		}
		running.Add(len(ps))
		w.put(ps)
	}
	running.Wait()
	b.StopTimer()
	b.ReportMetric(float64(sysmon.CPUTime()-before)/float64(b.N), "cpu-ns/op")
	b.ReportMetric(float64(syncsOf(b, registry)-synced)/float64(b.N), "syncs/op")
}

// syncsOf returns the total number of log syncs of all members.
func syncsOf(b *testing.B, registry *prometheus.Registry) (n uint64) {
	b.Helper()
	families, err := registry.Gather()
	require.NoError(b, err)
	for _, f := range families {
		if f.GetName() == "etcd_disk_wal_fsync_duration_seconds" {
			for _, m := range f.GetMetric() {
				n += m.GetHistogram().GetSampleCount()
			}
		}
	}
	return n
}

// benchWriter sends each client's next request when the previous one is answered.
type benchWriter struct {
	m       *member.Member
	left    *atomic.Int64
	value   []byte
	running *sync.WaitGroup
	fatal   func(...any)
}

func (w *benchWriter) Finished(ps []*group.Proposal) {
	for _, p := range ps {
		if _, err := p.Outcome(); err != nil {
			w.fatal(err)
		}
	}
	w.put(ps)
}

func (w *benchWriter) put(ps []*group.Proposal) {
	all := w.m.NewWriteBatch()
	for _, p := range ps {
		n := w.left.Add(-1)
		if n < 0 {
			w.running.Done()
			continue
		}
		// Pick one of 10,000 keys, in scattered order. Each group owns a quarter of the keys.
		resource := [...]string{"configmaps", "events", "leases", "pods"}[n%4]
		key := fmt.Appendf(nil, "/registry/%s/%06d", resource, n*7919%10_000)
		p.Set(context.Background(), &evaluate.Put{Key: key, Value: w.value}, w)
		if !all.Add(p) {
			w.fatal("WriteBatch.Add refused a put")
		}
	}
	all.Submit()
}

// openCluster opens three members on the machine's disk.
func openCluster(b *testing.B, groups string, registry *prometheus.Registry) []*member.Member {
	b.Helper()
	routes, err := route.Parse(groups, "/registry")
	require.NoError(b, err)
	listeners := make([]net.Listener, 3)
	initial := make([]string, 3)
	for i := range listeners {
		listeners[i], err = ports.Listen()
		require.NoError(b, err)
		initial[i] = fmt.Sprintf("%d=http://%s", i, listeners[i].Addr())
	}
	members := make([]*member.Member, len(listeners))
	var opened sync.WaitGroup
	for i, l := range listeners {
		opened.Go(func() {
			m, err := member.Open(b.Context(), member.Config{
				Dir: b.TempDir(), Name: fmt.Sprint(i), Routes: routes, PeerListeners: []net.Listener{l},
				PeerURLs: []string{"http://" + l.Addr().String()}, InitialCluster: strings.Join(initial, ","),
				Registerer: prometheus.WrapRegistererWith(prometheus.Labels{"member": fmt.Sprint(i)}, registry),
			})
			if err != nil {
				b.Error(err)
				return
			}
			members[i] = m
		})
	}
	opened.Wait()
	require.False(b, b.Failed())
	for _, m := range members {
		<-m.Ready()
		b.Cleanup(func() { require.NoError(b, m.Close()) })
	}
	return members
}
