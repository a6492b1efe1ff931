package snapshot

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// FuzzDecodeVersion compares decodeVersion with protobuf's decoder.
func FuzzDecodeVersion(f *testing.F) {
	whole, err := proto.Marshal(&mvccpb.KeyValue{Key: []byte("k"), CreateRevision: 2, ModRevision: 3, Version: 4, Value: []byte("v"), Lease: -5})
	require.NoError(f, err)
	for n := range len(whole) + 1 {
		f.Add(whole[:n])
	}
	f.Fuzz(func(t *testing.T, value []byte) {
		got := mvcc.Version{Key: []byte("stale"), Value: []byte("stale"), Head: mvcc.Head{Lease: 1}}
		err := decodeVersion([]byte{7: 3, 8: '_', 16: 0}, value, &got)
		var want mvccpb.KeyValue
		if proto.Unmarshal(value, &want) != nil {
			require.Error(t, err)
			return
		}
		require.NoError(t, err)
		require.Equal(t, mvcc.Head{Create: want.CreateRevision, Mod: want.ModRevision, Version: want.Version, Lease: want.Lease}, got.Head)
		require.Equal(t, string(want.Key), string(got.Key))
		require.Equal(t, string(want.Value), string(got.Value))
	})
}
