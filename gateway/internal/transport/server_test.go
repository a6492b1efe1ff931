package transport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// TestCalls makes many calls of all sizes, with deadlines, metadata, errors and compression.
func TestCalls(t *testing.T) {
	for name, cfg := range map[string]Config{"plain": {}, "workers": {Workers: 4}} {
		t.Run(name, func(t *testing.T) {
			_, _, address := serve(t, cfg)
			c := dial(t, address)
			var wg sync.WaitGroup
			for range 16 {
				wg.Go(func() { callAll(t, c) })
			}
			wg.Wait()
		})
	}
}

func callAll(t *testing.T, c *grpc.ClientConn) {
	t.Helper()
	for i := range 30 {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute+time.Duration(i)*time.Millisecond)
		var header, trailer metadata.MD
		options := []grpc.CallOption{grpc.Header(&header), grpc.Trailer(&trailer)}
		if i%4 == 0 {
			options = append(options, grpc.UseCompressor(gzip.Name))
		}
		var sent string
		if i%5 == 0 {
			sent = string(randomBytes(rand.IntN(300) + 1))
			ctx = metadata.AppendToOutgoingContext(ctx, keyEcho, sent, "x-other", fmt.Sprint(i))
		}
		b := randomBytes(randomSize())
		got, err := call(ctx, c, b, options...)
		if assert.NoError(t, err) {
			assert.True(t, bytes.Equal(b, got), "the echo differs: got %d bytes, sent %d", len(got), len(b))
		}
		if sent != "" {
			assert.Equal(t, []string{sent}, header[keyEcho])
			assert.Equal(t, []string{sent}, trailer[keyEcho])
		}
		_, err = call(ctx, c, []byte(askFail))
		assert.Equal(t, codes.FailedPrecondition, status.Code(err))
		assert.Equal(t, "naïve\n100%", status.Convert(err).Message())
		_, err = call(ctx, c, []byte(askDetail))
		if details := status.Convert(err).Details(); assert.Len(t, details, 1) {
			assert.EqualValues(t, 7, details[0].(*durationpb.Duration).Nanos)
		}
		err = c.Invoke(ctx, "/test.Echo/None", wrapperspb.Bytes(b), new(wrapperspb.BytesValue))
		assert.Equal(t, codes.Unimplemented, status.Code(err))
		assert.Equal(t, "unknown method None for service test.Echo", status.Convert(err).Message())
		cancel()
	}
}

// TestCallContextEnds checks that a call's context ends when its deadline passes, when the client cancels, and when
// the connection closes.
func TestCallContextEnds(t *testing.T) {
	srv, e, address := serve(t, Config{})
	c := dial(t, address)
	r := dialRaw(t, srv, false) // A raw client does not cancel the call at its deadline.
	h, id := r.request(pathUnary, 0, timeoutHeaderName, "5m")
	_, err := r.write(h, data(id, flagEndStream, message(askWait)))
	require.NoError(t, err)
	<-e.entered
	require.ErrorIs(t, <-e.waitEnded, context.DeadlineExceeded)

	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		<-e.entered
		cancel()
	}()
	_, err = call(ctx, c, []byte(askWait))
	require.Equal(t, codes.Canceled, status.Code(err))
	require.ErrorIs(t, <-e.waitEnded, context.Canceled)

	go func() { _, _ = call(context.Background(), c, []byte(askWait)) }()
	<-e.entered
	require.NoError(t, c.Close())
	require.ErrorIs(t, <-e.waitEnded, context.Canceled)
}

// TestStreams sends streams of messages in both directions.
func TestStreams(t *testing.T) {
	_, _, address := serve(t, Config{})
	c := dial(t, address)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() { streamAll(t, c) })
	}
	wg.Wait()
}

func streamAll(t *testing.T, c *grpc.ClientConn) {
	t.Helper()
	s, err := c.NewStream(t.Context(), &echoDesc.Streams[0], pathStream)
	if err != nil {
		t.Error(err)
		return
	}
	var sent [][]byte
	for range 40 {
		sent = append(sent, randomBytes(randomSize()))
	}
	go func() {
		for _, b := range sent {
			assert.NoError(t, s.SendMsg(wrapperspb.Bytes(b)))
		}
		assert.NoError(t, s.CloseSend())
	}()
	for _, b := range sent {
		m := new(wrapperspb.BytesValue)
		if err := s.RecvMsg(m); err != nil || !bytes.Equal(b, m.Value) {
			t.Errorf("the echo failed or differs: %v", err)
			return
		}
	}
	assert.Equal(t, io.EOF, s.RecvMsg(new(wrapperspb.BytesValue)))
	assert.Equal(t, []string{"yes"}, s.Trailer()["x-end"])
}

// TestMessagesAreBounded checks that a message that is too large is refused, compressed or not, and that
// the connection stays usable.
func TestMessagesAreBounded(t *testing.T) {
	_, _, address := serve(t, Config{MaxMessageBytes: 100_000})
	c := dial(t, address)
	for _, options := range [][]grpc.CallOption{nil, {grpc.UseCompressor(gzip.Name)}} {
		_, err := call(t.Context(), c, make([]byte, 99_000), options...)
		require.NoError(t, err)
		_, err = call(t.Context(), c, make([]byte, 10_000_000), options...)
		require.Equal(t, codes.ResourceExhausted, status.Code(err), "%v", err)
	}
}

// TestGracefulStop checks that started calls are answered, and then the connection ends.
func TestGracefulStop(t *testing.T) {
	srv, _, address := serve(t, Config{})
	c := dial(t, address)
	s, err := c.NewStream(t.Context(), &echoDesc.Streams[0], pathStream)
	require.NoError(t, err)
	exchange := func(text string) {
		t.Helper()
		require.NoError(t, s.SendMsg(wrapperspb.Bytes([]byte(text))))
		m := new(wrapperspb.BytesValue)
		require.NoError(t, s.RecvMsg(m))
		require.Equal(t, text, string(m.Value))
	}
	exchange("before")
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		srv.GracefulStop()
	}()
	<-srv.stopping
	exchange("while it stops")
	select {
	case <-stopped:
		t.Fatal("GracefulStop returned while a stream was open")
	default:
	}
	require.NoError(t, s.CloseSend())
	require.Equal(t, io.EOF, s.RecvMsg(new(wrapperspb.BytesValue)))
	<-stopped
}

// TestStopEndsGracefulStop checks that Stop aborts the calls that a graceful stop is still waiting for.
func TestStopEndsGracefulStop(t *testing.T) {
	srv, e, address := serve(t, Config{})
	c := dial(t, address)
	go func() { _, _ = call(t.Context(), c, []byte(askWait)) }()
	<-e.entered
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		srv.GracefulStop()
	}()
	<-srv.stopping
	srv.Stop()
	require.ErrorIs(t, <-e.waitEnded, context.Canceled)
	<-stopped
}

// TestAsyncReceiver runs a handler that waits for notifications from AsyncReceiver.OnArrival. The handler must see
// every message and the end of the stream.
func TestAsyncReceiver(t *testing.T) {
	srv := New(Config{})
	srv.RegisterService(&grpc.ServiceDesc{ServiceName: "test.Echo", HandlerType: (*any)(nil), Streams: []grpc.StreamDesc{{
		StreamName: "Stream", ServerStreams: true, ClientStreams: true, Handler: func(_ any, s grpc.ServerStream) error {
			news := make(chan struct{}, 1)
			a := s.(AsyncReceiver)
			a.OnArrival(func() {
				select {
				case news <- struct{}{}:
				default:
				}
			})
			for {
				m := new(wrapperspb.BytesValue)
				switch ok, err := a.TryRecvMsg(m); {
				case ok:
					err = s.SendMsg(m)
					fallthrough
				case err != nil:
					if errors.Is(err, io.EOF) {
						s.SetTrailer(metadata.Pairs("x-end", "yes"))
						return nil
					}
					if err != nil {
						return err
					}
				default:
					<-news
				}
			}
		},
	}}}, nil)
	l := listen(t)
	serveOn(t, srv, l)
	c := dial(t, l.Addr().String())
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() { streamAll(t, c) })
	}
	wg.Wait()
}
