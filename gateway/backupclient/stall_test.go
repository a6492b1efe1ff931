package backupclient

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
)

// silentStream is a stream whose server sends nothing.
type silentStream[Request, Response any] struct {
	grpc.BidiStreamingClient[Request, Response]
	done <-chan struct{}
}

func (s silentStream[_, Response]) Recv() (*Response, error) {
	<-s.done
	return nil, context.Canceled
}

func TestSilentMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		changes := changeStream{stream: silentStream[backuppb.ChangesRequest, backuppb.ChangesResponse]{done: ctx.Done()}, close: cancel}
		_, err := changes.Read(make([]byte, 1))
		require.ErrorIs(t, err, errStalled)

		ctx, cancel = context.WithCancel(t.Context())
		files := receiver{stream: silentStream[backuppb.CreateRequest, backuppb.CreateResponse]{done: ctx.Done()}, cancel: cancel}
		require.ErrorIs(t, files.run(ctx, 1), errStalled)
	})
}

// frozenConn returns a connection on which every stream hangs.
func frozenConn(t *testing.T) *grpc.ClientConn {
	t.Helper()
	return fakeConn(t, func(ctx context.Context) (grpc.ClientStream, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	})
}

// fakeConn returns a connection whose streams are created by open.
func fakeConn(t *testing.T, open func(context.Context) (grpc.ClientStream, error)) *grpc.ClientConn {
	t.Helper()
	intercept := func(
		ctx context.Context, _ *grpc.StreamDesc, _ *grpc.ClientConn, _ string, _ grpc.Streamer, _ ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		return open(ctx)
	}
	conn, err := grpc.NewClient("passthrough:///unused",
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStreamInterceptor(intercept))
	require.NoError(t, err)
	return conn
}

// A member that never begins a backup counts as unreachable, so the next endpoint is tried.
func TestBackupDoesNotBegin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn := frozenConn(t)
		defer func() { require.NoError(t, conn.Close()) }()
		c := creator{Options: Options{Full: true}}
		require.Equal(t, codes.DeadlineExceeded, status.Code(c.beginWithTimeout(t.Context(), conn)))
	})
}
