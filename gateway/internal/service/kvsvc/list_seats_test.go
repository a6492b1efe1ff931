package kvsvc

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/pkg/bufferpool"
)

// Releasing a list's seats can trigger a nested release of the same seats. This must not deadlock.
func TestNestedSeatRelease(t *testing.T) {
	limits, err := admission.ParseResourceLimits("pods#1")
	require.NoError(t, err)
	l, err := admission.New(admission.Config{MaxInflight: 16, MaxMutatingInflight: 16, Resources: limits})
	require.NoError(t, err)
	list := &pb.RangeRequest{Key: []byte("/registry/pods/"), RangeEnd: []byte("/registry/pods0")}
	put := &pb.PutRequest{Key: []byte("/registry/pods/a/b")}
	v := l.Arrive(pb.KV_Range_FullMethodName, list)
	require.True(t, v.Admitted())
	answer := holdUntilSent(&pb.RangeResponse{Count: 1}, new(bufferpool.Pool), v)
	defer answer.timer.Stop()
	next := l.Arrive(pb.KV_Put_FullMethodName, put)
	require.False(t, next.Admitted())
	left := make(chan struct{})
	next.Ticket(nil).Enqueue(t.Context(), put, func(tickets []*admission.Ticket) {
		// This callback runs inside the call of answer.leave below. Free the list's buffers, as a flush of the
		// connection would do. Freeing them calls answer.leave again.
		answer.buffers.Free()
		next, _ := tickets[0].Outcome()
		next.Leave()
	})
	go func() {
		defer close(left)
		answer.leave()
	}()
	select {
	case <-left:
	case <-testContext(t).Done():
		t.Fatal("leave deadlocked")
	}
}
