package backupclient

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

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
