package peer_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/sysmon"
)

// BenchmarkCall runs 8 or 64 callers. Both members run in this process, so the CPU time covers
// both.
func BenchmarkCall(b *testing.B) {
	b.Run("callers=64", func(b *testing.B) { benchmarkCall(b, 64, false) })
	b.Run("callers=64/tls", func(b *testing.B) { benchmarkCall(b, 64, true) })
	b.Run("callers=8", func(b *testing.B) { benchmarkCall(b, 8, false) })
}

func benchmarkCall(b *testing.B, callers int, tls bool) {
	b.Helper()
	reply := make([]byte, 100)
	h := &handler{call: func(context.Context, uint64, byte, []byte) ([]byte, error) { return reply, nil }}
	var from, to *node
	if tls {
		s := withTLS(b)
		from = start(b, 1, &handler{}, s)
		to = start(b, 2, h, s)
		to.url = to.secureURL()
		connect(b, from, to)
	} else {
		from, to = pair(b, &handler{}, h)
	}
	payload := make([]byte, 1200)
	b.ReportAllocs()
	before := sysmon.CPUTime()
	b.ResetTimer()
	var left atomic.Int64
	left.Store(int64(b.N))
	var running sync.WaitGroup
	for range callers {
		running.Go(func() {
			for left.Add(-1) >= 0 {
				if _, err := from.Call(b.Context(), to.id, 1, payload); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	running.Wait()
	b.StopTimer()
	b.ReportMetric(float64(sysmon.CPUTime()-before)/float64(b.N), "cpu-ns/op")
}

// BenchmarkCallLatency has one caller, so it measures latency.
func BenchmarkCallLatency(b *testing.B) {
	from, to := pair(b, &handler{}, &handler{})
	payload := make([]byte, 1200)
	b.ReportAllocs()
	before := sysmon.CPUTime()
	for b.Loop() {
		if _, err := from.Call(b.Context(), to.id, 1, payload); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(sysmon.CPUTime()-before)/float64(b.N), "cpu-ns/op")
}

// BenchmarkSend measures one goroutine that sends small raft messages. The goroutine waits when the queue is half full.
func BenchmarkSend(b *testing.B) {
	var got atomic.Int64
	progress := make(chan struct{}, 1)
	from, to := pair(b, &handler{}, &handler{raft: func(uint64, uint16, []byte) {
		if got.Add(1)%1024 == 0 {
			select {
			case progress <- struct{}{}:
			default:
			}
		}
	}})
	payload := make([]byte, 300)
	b.SetBytes(int64(len(payload)))
	b.ReportAllocs()
	before := sysmon.CPUTime()
	b.ResetTimer()
	for i := range b.N {
		for int64(i)-got.Load() > 8192 {
			<-progress
		}
		from.Send(to.id, uint16(i&15), payload, false)
	}
	eventually(b, func() bool { return got.Load() >= int64(b.N) })
	b.StopTimer()
	require.Zero(b, from.metricSum(b, "etcd_network_peer_sent_failures_total"))
	b.ReportMetric(float64(sysmon.CPUTime()-before)/float64(b.N), "cpu-ns/op")
}
