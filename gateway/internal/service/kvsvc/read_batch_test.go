package kvsvc

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// slowStore blocks reads of the key "slow" until its channel is closed.
type slowStore struct {
	Store
	release chan struct{}
}

func (s slowStore) Read(ctx context.Context, op evaluate.Op, serializable bool, checked evaluate.TableVersion) (evaluate.Result, error) {
	if r, ok := op.(*evaluate.Range); ok && string(r.Key) == "slow" {
		<-s.release
	}
	return s.Store.Read(ctx, op, serializable, checked)
}

// Three reads in a batch share two seats, and the second read is slow. The third read must get the first read's seat
// while the second read is still running.
func TestSlowReadDoesNotHoldEarlierSeat(t *testing.T) {
	limiter, err := admission.New(admission.Config{MaxInflight: 4}) // Single-key reads get two seats, and lists get the other two.
	require.NoError(t, err)
	slow := slowStore{release: make(chan struct{})}
	r := newRig(t, Config{Admission: limiter}, func(s *Server) {
		slow.Store = s.store
		s.store = slow
	})
	var mu sync.Mutex
	var together []*transport.Call
	served := make(chan struct{})
	came := make(chan struct{}, 3)
	r.transport.HandleBatch(func(calls []*transport.Call) {
		mu.Lock()
		if together = append(together, calls...); len(together) == 3 {
			r.server.ServeBatch(together)
			close(served)
		}
		mu.Unlock()
		came <- struct{}{}
		<-served
	})
	answered := map[string]chan error{}
	for _, key := range []string{"first", "slow", "last"} {
		ended := make(chan error, 1)
		answered[key] = ended
		kv := pb.NewKVClient(dial(t, r.addr))
		go func() {
			_, err := kv.Range(testContext(t), &pb.RangeRequest{Key: []byte(key)})
			ended <- err
		}()
		<-came
	}
	defer func() {
		close(slow.release)
		require.NoError(t, <-answered["slow"])
	}()
	for _, key := range []string{"first", "last"} {
		select {
		case err := <-answered[key]:
			require.NoError(t, err)
		case <-clock.Real{}.After(15 * time.Second):
			t.Errorf("the read of %s is blocked behind the slow read", key)
		}
	}
}

// TestSlowReadOnWorkerGoroutine blocks the batchReader's worker goroutine with a slow read. A later batch must still be
// answered.
func TestSlowReadOnWorkerGoroutine(t *testing.T) {
	slow := slowStore{release: make(chan struct{})}
	r := newRig(t, Config{}, func(s *Server) {
		slow.Store = s.store
		s.store = slow
	})
	get := func(key string) error {
		_, err := r.Range(testContext(t), &pb.RangeRequest{Key: []byte(key)})
		return err
	}
	require.NoError(t, get("first"))
	held := make(chan struct{})
	hold := func(calls []*transport.Call) {
		c := r.server.newAsyncCall(calls[0], r.server.Clock.Now())
		assert.True(t, c.prepare())
		c.Begin()
		r.server.reader.work <- &readBatch{reads: []*asyncCall{c}} // Once this send returns, the worker has the batch.
		close(held)
	}
	r.serveHook.Store(&hold)
	ended := make(chan error, 1)
	go func() { ended <- get("slow") }()
	<-held
	r.serveHook.Store(nil)
	err := get("later")
	close(slow.release)
	require.NoError(t, err)
	require.NoError(t, <-ended)
}
