package pbencode

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// TestEvent compares Event with proto.Marshal. The result must not alias the input or waste much capacity.
func TestEvent(t *testing.T) {
	for _, size := range []int{0, 1, largeValue - 1, largeValue, 100_000} {
		for _, lease := range []int64{0, 1, -1} {
			value := make([]byte, size)
			ev := &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte("key"), Value: value, CreateRevision: 2, ModRevision: 1 << 40, Version: 3, Lease: lease}}
			want := proto.Clone(ev).(*mvccpb.Event)
			b, kv := Event(ev)
			for i := range value {
				value[i] = 1
			}
			ev.Kv.Key[0] = 'x'
			require.LessOrEqual(t, cap(b), len(b)+len(b)/4+64)
			got := new(mvccpb.Event)
			require.NoError(t, proto.Unmarshal(b, got))
			require.True(t, proto.Equal(want, got), "%d bytes, lease %d", size, lease)
			require.True(t, proto.Equal(want.Kv, kv), "%d bytes, lease %d", size, lease)
		}
	}
}

func BenchmarkEvent(b *testing.B) {
	for _, size := range []int{256, 1 << 10, 16 << 10, 100 << 10, 1 << 20} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			ev := &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte("/registry/pods/default/pod"), Value: make([]byte, size), ModRevision: 1 << 30}}
			b.ReportAllocs()
			for b.Loop() {
				Event(ev)
			}
		})
	}
}
