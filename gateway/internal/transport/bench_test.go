package transport

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/pebbledash/pebbledash/pkg/sysmon"
)

// BenchmarkRequests measures receiving and answering requests of various sizes, several per connection.
func BenchmarkRequests(b *testing.B) {
	for _, size := range []int{100, 1 << 10, 16 << 10, 100 << 10, 1 << 20} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			srv := New(Config{})
			srv.RegisterService(&echoDesc, &echo{})
			taken := 0
			srv.HandleBatch(func(calls []*Call) {
				var answers Answers
				for _, c := range calls {
					taken += len(c.Message())
					answers.Add(c, nil, errIdleFrames)
				}
				answers.Send()
			}, pathUnary)
			r := newEncoder()
			said := appendFrame([]byte(preface), 0, frameSettings, 0, 0)
			calls := max(4, min(100, (4<<20)/size))
			for range calls {
				frames, _ := r.unaryCall(strings.Repeat("v", size))
				said = append(said, frames...)
			}
			b.ReportAllocs()
			b.ResetTimer()
			began := sysmon.CPUTime()
			conns := (b.N + calls - 1) / calls
			for range conns {
				srv.newConn(&scriptedConn{in: bytes.NewReader(said)}, nil).serve(func() {})
			}
			b.ReportMetric(float64(sysmon.CPUTime()-began)/float64(conns*calls), "cpu-ns/op")
			if taken < b.N*size {
				b.Fatalf("received only %d bytes in %d requests", taken, b.N)
			}
		})
	}
}
