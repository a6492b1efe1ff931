package gateway

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

func TestKeyListIsReadOnce(t *testing.T) {
	const budget = 32 << 20
	kvs := manyKVs(100_000, 0)
	store := longStore(kvs)
	store.extent.Bytes = 0
	for _, kv := range kvs {
		store.extent.Bytes += int64(pbencode.SizeField(proto.Size(kv)))
	}
	l, err := admission.New(admission.Config{MaxInflight: 16})
	require.NoError(t, err)
	s, addr := serve(t, Config{Admission: l, RequestMemoryBytes: budget}, store)
	kv := pb.NewKVClient(dial(t, addr))
	all := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b"), KeysOnly: true}
	want := &pb.RangeResponse{Header: s.Header(fakeRevision), Kvs: kvs, More: true, Count: int64(len(kvs)) + 5}
	list := func(measured int64) {
		t.Helper()
		got, err := kv.Range(testContext(t), all)
		require.NoError(t, err)
		require.True(t, proto.Equal(want, got))
		require.Equal(t, measured, store.streams.Swap(0))
	}
	list(0)

	// Without room, the list is measured and streamed. It does not wait.
	var hog memory.Claim
	hog.Open(s.memory, 1, 0)
	hog.Force(budget)
	list(1)
	hog.Close()

	// A read that is repeated leaves no keys behind, and one that fails sends none.
	stream := store.stream
	failOnce := func(fault error) {
		var hasFailed atomic.Bool
		store.stream = func(ctx context.Context, r *evaluate.Range, emit func(...*mvccpb.KeyValue) error) (evaluate.Result, error) {
			if !hasFailed.Swap(true) {
				return evaluate.Result{}, errors.Join(emit(kvs[:50_000]...), fault)
			}
			return stream(ctx, r, emit)
		}
	}
	failOnce(evaluate.ErrRecordsChanged)
	list(0)
	failOnce(errors.New("a disk that does not answer"))
	_, err = kv.Range(testContext(t), all)
	require.ErrorContains(t, err, "a disk")
	require.Eventually(t, func() bool { return s.memory.UsedBytes() == 0 }, time.Minute, time.Millisecond)
}
