package member

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/peer"
)

func TestNextRoom(t *testing.T) {
	wp := &writePath{maxAnswerBytes: peer.MaxPayloadBytes}
	op := &evaluate.DeleteRange{Key: []byte("a"), End: []byte("b"), PrevKV: true}
	for _, err := range []error{group.ErrTimeout, group.ErrLeaderChanged} {
		_, ok := wp.nextRoom(op, wp.firstRoom(op), err)
		require.False(t, ok, "the write may have had an effect")
	}
	// This is the answer of a sequencer that lacks peerapi.MethodDoLimited.
	unknown := peerapi.FromRemote(&peer.RemoteError{Message: "member: unknown request type; the member that sent the request might run a newer version"})
	room, ok := wp.nextRoom(op, wp.firstRoom(op), unknown)
	require.True(t, ok)
	require.Equal(t, answerRoom{bytes: peer.MaxPayloadBytes}, room)
	_, ok = wp.nextRoom(op, room, evaluate.ErrAnswerTooLong)
	require.False(t, ok)
}

func TestEncodeAnswerAllocatesOnce(t *testing.T) {
	var res evaluate.Result
	for range 100 {
		res.KVs = append(res.KVs, &mvccpb.KeyValue{Key: []byte("k"), Value: make([]byte, 1000)})
	}
	require.LessOrEqual(t, testing.AllocsPerRun(100, func() { encodeAnswer(&res) }), 1.0)
}

func FuzzDecodeWrite(f *testing.F) {
	op := &evaluate.Put{Key: []byte("k")}
	checked := evaluate.TableVersion{Table: "auth", Version: 3}
	for _, w := range []sentWrite{{op: op}, {op: op, tableVersion: checked}, {op: op, maxAnswerBytes: 9}, {op, checked, 9}} {
		method, payload := appendWrite(nil, w)
		got, err := decodeWrite(method, payload)
		require.NoError(f, err)
		require.Equal(f, w.tableVersion, got.tableVersion)
		require.Equal(f, w.maxAnswerBytes, got.maxAnswerBytes)
		f.Add(method, payload)
	}
	f.Fuzz(func(t *testing.T, method byte, payload []byte) {
		if w, err := decodeWrite(method, payload); err == nil {
			require.Equal(t, method == peerapi.MethodDoLimited, w.maxAnswerBytes > 0)
		}
	})
}
