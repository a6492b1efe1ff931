package peer_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/peer"
)

// collectAnswers returns a channel that receives the finished calls of CallAsync.
func collectAnswers(c *peer.Config) chan *peer.AsyncCall {
	answers := make(chan *peer.AsyncCall, 10_000)
	c.OnCallsDone = func(calls []*peer.AsyncCall) {
		for _, l := range calls {
			answers <- l
		}
	}
	return answers
}

// asyncCalls returns n asynchronous calls. Each payload is the call's index.
func asyncCalls(n int) []*peer.AsyncCall {
	calls := make([]*peer.AsyncCall, n)
	for i := range calls {
		calls[i] = &peer.AsyncCall{UserData: i, Method: byte(i), Payload: fmt.Append(nil, i)}
	}
	return calls
}

// TestBatchedCalls answers the calls of one batch in four ways: through Handler.Call, with an
// error, at once, and from another goroutine.
func TestBatchedCalls(t *testing.T) {
	var answers chan *peer.AsyncCall
	batches := make(chan int, 10_000)
	to := start(t, 2, &handler{call: func(_ context.Context, from uint64, method byte, p []byte) ([]byte, error) {
		return fmt.Appendf(nil, "%d served %s", method, p), nil
	}}, func(c *peer.Config) {
		c.HandleBatch = func(_ uint64, calls []*peer.Incoming) {
			batches <- len(calls)
			var now peer.Answers
			for i, call := range calls {
				reply := fmt.Appendf(nil, "%d %s", call.Method(), call.Payload())
				switch i % 4 {
				case 0:
					call.Serve()
				case 1:
					now.Add(call, nil, &peer.RemoteError{Code: 7, Message: "no"})
				case 2:
					now.Add(call, reply, nil)
				case 3:
					go func() {
						var later peer.Answers
						later.Add(call, reply, nil)
						later.Send()
					}()
				}
			}
			now.Send()
		}
	})
	from := start(t, 1, &handler{}, func(c *peer.Config) { answers = collectAnswers(c) })
	connect(t, from, to)
	const n = 1000
	from.CallAsync(to.id, asyncCalls(n))
	remote := 0
	served := 0
	for range n {
		l := receive(t, answers)
		reply, err := l.Outcome()
		i := l.UserData.(int)
		if err != nil {
			require.Equal(t, &peer.RemoteError{Code: 7, Message: "no"}, err)
			remote++
			continue
		}
		if string(reply) == fmt.Sprintf("%d served %d", byte(i), i) {
			served++
			continue
		}
		require.Equal(t, fmt.Sprintf("%d %d", byte(i), i), string(reply))
	}
	require.Equal(t, n/4, remote)
	require.Equal(t, n/4, served)
	require.Equal(t, n, receive(t, batches), "all calls arrive in one frame")
	eventually(t, func() bool { return from.metricSum(t, "pebbledash_peer_calls") == 0 })
	// A synchronous call works on the same connection.
	reply, err := from.Call(t.Context(), to.id, 1, []byte("x"))
	require.NoError(t, err)
	require.Equal(t, "1 served x", string(reply))
}

// TestCallsThatAreNotSent checks that unsent calls fail with ErrNotSent or ErrBusy.
func TestCallsThatAreNotSent(t *testing.T) {
	var answers chan *peer.AsyncCall
	w := newBlockingCall()
	to := start(t, 2, &handler{call: w.call})
	from := start(t, 1, &handler{}, func(c *peer.Config) {
		answers = collectAnswers(c)
		c.MaxCalls = 3
	})
	from.CallAsync(77, asyncCalls(2))
	for range 2 {
		_, err := receive(t, answers).Outcome()
		require.ErrorIs(t, err, peer.ErrNotSent)
	}
	connect(t, from, to)
	long := &peer.AsyncCall{Payload: make([]byte, peer.MaxPayloadBytes+1)}
	from.CallAsync(to.id, []*peer.AsyncCall{long})
	_, err := receive(t, answers).Outcome()
	require.ErrorIs(t, err, peer.ErrNotSent)

	from.CallAsync(to.id, asyncCalls(5))
	for range 2 {
		_, err := receive(t, answers).Outcome()
		require.ErrorIs(t, err, peer.ErrBusy)
	}
	close(w.release)
	for range 3 {
		_, err := receive(t, answers).Outcome()
		require.NoError(t, err)
	}
}

// forwardCallsTo returns an option that forwards incoming calls to the channel, unanswered.
func forwardCallsTo(incoming chan<- *peer.Incoming) func(*peer.Config) {
	return func(c *peer.Config) {
		c.HandleBatch = func(_ uint64, calls []*peer.Incoming) {
			for _, call := range calls {
				incoming <- call
			}
		}
	}
}

// TestAsyncCallCancel checks that AsyncCall.Cancel cancels the handler's context and suppresses the answer.
func TestAsyncCallCancel(t *testing.T) {
	var answers chan *peer.AsyncCall
	came := make(chan *peer.Incoming, 10)
	to := start(t, 2, &handler{}, forwardCallsTo(came))
	from := start(t, 1, &handler{}, func(c *peer.Config) { answers = collectAnswers(c) })
	connect(t, from, to)
	calls := asyncCalls(3)
	calls[0].Cancel() // This has no effect, because the call has not been sent yet.
	from.CallAsync(to.id, calls)
	var incoming [3]*peer.Incoming
	for i := range incoming {
		incoming[i] = receive(t, came)
		require.NoError(t, incoming[i].Context().Err())
	}
	calls[1].Cancel()
	eventually(t, func() bool { return incoming[1].Context().Err() != nil })
	calls[2].Cancel()
	receive(t, incoming[2].Context().Done())
	require.ErrorIs(t, incoming[2].Context().Err(), context.Canceled)
	receive(t, incoming[1].Context().Done()) // Done must work even if first called after the cancellation.
	var all peer.Answers
	for _, call := range incoming {
		all.Add(call, call.Payload(), nil)
	}
	all.Send()
	l := receive(t, answers)
	require.Equal(t, 0, l.UserData)
	l.Cancel() // No effect after the answer.
	eventually(t, func() bool { return from.metricSum(t, "pebbledash_peer_calls") == 0 })
	require.Empty(t, answers)
}

// TestConnectionBreaksDuringAsyncCalls checks that asynchronous calls fail with ErrUnknown if the connection breaks.
func TestConnectionBreaksDuringAsyncCalls(t *testing.T) {
	var answers chan *peer.AsyncCall
	came := make(chan *peer.Incoming, 10)
	b := start(t, 2, &handler{}, forwardCallsTo(came))
	a := start(t, 1, &handler{}, func(c *peer.Config) { answers = collectAnswers(c) })
	p := newProxy(t, b)
	a.SetPeer(2, []string{p.URL()})
	a.expect(t, "connected 2")
	a.CallAsync(2, asyncCalls(10))
	var incoming []*peer.Incoming
	for range 10 {
		incoming = append(incoming, receive(t, came))
	}
	p.cut()
	for range 10 {
		_, err := receive(t, answers).Outcome()
		require.ErrorIs(t, err, peer.ErrUnknown)
	}
	var all peer.Answers
	for _, call := range incoming {
		receive(t, call.Context().Done())
		all.Add(call, nil, errors.New("too late"))
	}
	all.Send()
	b.Close()
	incoming[0].Serve() // No effect after Close.
	a.Close()
	require.Empty(t, answers, "a call was answered twice")
}
