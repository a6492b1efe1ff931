package kvsvc

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// breakQuotas makes the quota check of a put panic.
func breakQuotas(s *Server) { s.writer.cfg.GroupQuotas = nil }

// A panic while a call is being checked fails only that call.
func TestAsyncCallsPanic(t *testing.T) {
	limiter, err := admission.New(admission.Config{QuotaReached: func() bool { panic("in prepare") }})
	require.NoError(t, err)
	r := newRig(t, Config{Admission: limiter}, breakQuotas)
	_, err = r.DeleteRange(testContext(t), &pb.DeleteRangeRequest{Key: []byte("k")})
	require.ErrorIs(t, err, rpcerr.ErrInternal)
	require.Zero(t, r.asyncCalls.Load())
	_, err = r.Put(testContext(t), kvreq.PutOf("k"))
	require.ErrorIs(t, err, rpcerr.ErrInternal)
	_, err = r.Range(testContext(t), &pb.RangeRequest{Key: []byte("k")})
	require.NoError(t, err)
	require.Eventually(t, func() bool { return r.asyncCalls.Load() == 2 }, time.Minute, time.Millisecond)
}

// If a call panics after it has waited for a seat, only that call fails, and its seat is freed.
func TestAsyncCallsPanicAfterQueuing(t *testing.T) {
	limiter, err := admission.New(admission.Config{MaxMutatingInflight: 2}) // Writes get one seat; the other is reserved for leases.
	require.NoError(t, err)
	r := newRig(t, Config{Admission: limiter})
	v := limiter.Arrive("", kvreq.PutOf("k"))
	require.True(t, v.Admitted())
	ended := make(chan error, 1)
	go func() {
		_, err := r.Put(testContext(t), kvreq.PutOf("k"))
		ended <- err
	}()
	require.Eventually(t, func() bool { return r.asyncCalls.Load() == 1 }, 20*time.Second, time.Millisecond)
	breakQuotas(r.server)
	v.Leave() // This starts the waiting call.
	require.ErrorIs(t, <-ended, rpcerr.ErrInternal)
	v = limiter.Arrive("", kvreq.PutOf("k"))
	require.True(t, v.Admitted(), "the seat was not released")
	v.Leave()
}

// A write may get a seat just as its wait for the seat times out. The write must then still have the whole
// RequestTimeout to run.
func TestLateAdmissionGetsFullTimeout(t *testing.T) {
	limiter, err := admission.New(admission.Config{MaxMutatingInflight: 2})
	require.NoError(t, err)
	r := newRig(t, Config{Admission: limiter})
	v := limiter.Arrive("", kvreq.PutOf("k"))
	require.True(t, v.Admitted())
	waits := make(chan *asyncCall, 1)
	take := func(calls []*transport.Call) {
		c := r.server.newAsyncCall(calls[0], r.server.Clock.Now())
		assert.True(t, c.prepare())
		assert.False(t, c.visit.Admitted())
		c.enqueue()
		waits <- c
	}
	r.serveHook.Store(&take)
	ended := make(chan error, 1)
	go func() {
		_, err := r.Put(testContext(t), kvreq.PutOf("k"))
		ended <- err
	}()
	c := <-waits
	r.stuck.Store(true)
	v.Leave()
	require.True(t, c.visit.Admitted())
	c.dequeue(transport.ErrTimeLimit)
	r.release()
	require.NoError(t, <-ended)
}

// A write that reaches its timeout keeps waiting only while the store answers other writes, and not forever.
func TestWriteWaitsBehindOthers(t *testing.T) {
	for name, c := range map[string]struct {
		// waited is the age of the write, and idle the time since the last success.
		waited, idle time.Duration
		want         error
	}{
		"the store works":   {waited: time.Hour},
		"the store stalls":  {waited: time.Hour, idle: 2 * time.Hour, want: rpctypes.ErrGRPCTimeout},
		"the wait is spent": {waited: time.Hour + maxQueueTime, want: rpctypes.ErrGRPCTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, Config{RequestTimeout: time.Hour, ElectionTimeout: time.Hour})
			defer r.release()
			_, err := r.Put(testContext(t), kvreq.PutOf("other"))
			require.NoError(t, err)
			r.server.writer.lastSuccess.Add(-int64(c.idle))
			r.stuck.Store(true)
			expire := func(calls []*transport.Call) {
				async := r.server.newAsyncCall(calls[0], r.server.Clock.Now().Add(-c.waited))
				assert.True(t, async.prepare())
				b := r.server.newBatch()
				b.add(async)
				b.start()
				async.abandon(transport.ErrTimeLimit)
				r.release()
			}
			r.serveHook.Store(&expire)
			_, err = r.Put(testContext(t), kvreq.PutOf("k"))
			if c.want == nil {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, c.want)
			}
		})
	}
}

// A write that has outlived its timeout in a queue may come back without an effect, for example after a change of the
// leader. It must then be tried again.
func TestWriteIsRetriedAfterLongWait(t *testing.T) {
	r := newRig(t, Config{})
	retry := func(calls []*transport.Call) {
		c := r.server.newAsyncCall(calls[0], r.server.Clock.Now())
		assert.True(t, c.prepare())
		c.deadline = deadlineIn(-time.Millisecond)
		go c.finishBlocking()
	}
	r.serveHook.Store(&retry)
	_, err := r.Put(testContext(t), kvreq.PutOf("k"))
	require.NoError(t, err)
}

// A write that runs a second time keeps its first deadline.
func TestRetriedWriteKeepsDeadline(t *testing.T) {
	r := newRig(t, Config{RequestTimeout: time.Hour})
	r.serveHook.Store(new(func(calls []*transport.Call) {
		b := r.server.newBatch()
		c := r.server.newAsyncCall(calls[0], r.server.Clock.Now())
		assert.True(t, c.prepare())
		c.settled.Store(true) // as if the store had answered group.ErrNotSequencer
		b.deadline = deadlineIn(time.Millisecond)
		b.add(c)
		go c.finishBlocking()
	}))
	r.stuck.Store(true)
	_, err := r.Put(testContext(t), kvreq.PutOf("k"))
	require.ErrorIs(t, err, rpctypes.ErrGRPCTimeout)
}

// A reused answer retains nothing from its previous use.
func TestReusedAnswers(t *testing.T) {
	var reuse request.ReusedAnswers
	first := request.ResetOrNew(&reuse.Put).Fill(&evaluate.Result{PrevKVs: []*mvccpb.KeyValue{{Key: []byte("a")}}})
	require.NotNil(t, first.PrevKv)
	second := request.ResetOrNew(&reuse.Put).Fill(&evaluate.Result{})
	require.Same(t, first, second)
	require.Nil(t, second.PrevKv)
}
