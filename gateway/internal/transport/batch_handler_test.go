package transport

import (
	"bytes"
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestBatchHandler checks a batch handler that answers most calls asynchronously, and passes the rest to the gRPC
// service. The client cancels some of the calls.
func TestBatchHandler(t *testing.T) {
	type asked struct {
		call  *Call
		value *wrapperspb.BytesValue
	}
	var mu sync.Mutex
	var waiting []asked
	l := listen(t)
	srv := New(Config{})
	srv.RegisterService(&echoDesc, &echo{})
	srv.HandleBatch(func(calls []*Call) {
		for i, c := range calls {
			if i%5 == 4 {
				c.Serve()
				continue
			}
			m := new(wrapperspb.BytesValue)
			if err := proto.Unmarshal(c.Message(), m); err != nil {
				t.Error(err)
				return
			}
			mu.Lock()
			waiting = append(waiting, asked{c, m})
			mu.Unlock()
		}
	}, pathUnary)
	stop := make(chan struct{})
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		var answers Answers
		for {
			select {
			case <-stop:
				return
			case <-clock.Real{}.After(time.Millisecond):
			}
			mu.Lock()
			now := waiting
			waiting = nil
			mu.Unlock()
			for _, a := range now {
				answers.Add(a.call, a.value, nil)
			}
			answers.Send()
		}
	}()
	served := make(chan error, 1)
	go func() { served <- srv.Serve(l) }()
	c := dial(t, l.Addr().String())
	var wg sync.WaitGroup
	for range 20 {
		wg.Go(func() {
			for i := range 50 {
				b := randomBytes(randomSize() / 4)
				ctx, cancel := context.WithCancel(t.Context())
				givesUp := i%3 == 0
				if givesUp {
					time.AfterFunc(time.Duration(rand.IntN(2000))*time.Microsecond, cancel)
				}
				got, err := call(ctx, c, b)
				if err == nil {
					assert.True(t, bytes.Equal(b, got))
				} else {
					assert.True(t, givesUp && status.Code(err) == codes.Canceled, "%v", err)
				}
				cancel()
			}
		})
	}
	wg.Wait()
	srv.GracefulStop() // GracefulStop waits until all calls are answered.
	close(stop)
	<-stopped
	require.NoError(t, <-served)
}

// TestBatchHandlerCancellation checks that a call's handler gets exactly one notification when the client stops
// waiting.
func TestBatchHandlerCancellation(t *testing.T) {
	l := listen(t)
	srv := New(Config{})
	srv.RegisterService(&echoDesc, &echo{})
	ended := make(chan error, 10)
	begun := make(chan struct{}, 10)
	srv.HandleBatch(func(calls []*Call) {
		for _, c := range calls {
			at := now().Add(time.Hour)
			if string(c.Message()) == string(message("soon")[messagePrefix:]) {
				at = now().Add(time.Millisecond)
			}
			c.OnEnd(func(err error) {
				var a Answers
				a.Add(c, nil, status.Error(codes.Aborted, "given up"))
				a.Send()
				ended <- err
			}, at)
			begun <- struct{}{}
		}
	}, pathUnary)
	serveOn(t, srv, l)
	c := dial(t, l.Addr().String())
	_, err := call(t.Context(), c, []byte("soon"))
	require.Equal(t, codes.Aborted, status.Code(err))
	require.ErrorIs(t, <-ended, ErrTimeLimit)
	<-begun
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		<-begun
		cancel()
	}()
	_, err = call(ctx, c, []byte("x"))
	require.Equal(t, codes.Canceled, status.Code(err))
	require.ErrorIs(t, <-ended, context.Canceled)
	require.Empty(t, ended)
}
