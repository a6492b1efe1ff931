package pbencode

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// TestEvent compares the encoding with that of proto.Marshal, as a whole and in parts.
func TestEvent(t *testing.T) {
	versions := []*mvccpb.KeyValue{nil, {}}
	for _, size := range []int{0, 1, MinSharedBytes - 1, MinSharedBytes, 100_000} {
		for _, lease := range []int64{0, 1, -1} {
			versions = append(versions, &mvccpb.KeyValue{
				Key: []byte("key"), Value: bytes.Repeat([]byte{byte(len(versions))}, size),
				CreateRevision: 2, ModRevision: 1 << 40, Version: 3, Lease: lease,
			})
		}
	}
	for i, kv := range versions[1:] {
		for _, prev := range versions {
			kind := mvccpb.Event_EventType(i % 2)
			want, err := proto.Marshal(&mvccpb.Event{Type: kind, Kv: kv, PrevKv: prev})
			require.NoError(t, err)
			e := NewEvent(kind, kv, prev)
			require.Len(t, want, e.Size())
			require.Equal(t, want, e.Append(nil))

			var joined []byte
			rest := make([]byte, 0, e.Size())
			from := 0
			calls := 0
			rest = e.AppendSharing(rest, func(at int, value []byte) {
				joined = append(append(joined, rest[from:at]...), value...)
				from = at
				calls++
			})
			require.Equal(t, want, append(joined, rest[from:]...))
			values, size := e.Shared()
			require.Equal(t, values, calls)
			require.Len(t, rest, e.Size()-size)
		}
	}
}
