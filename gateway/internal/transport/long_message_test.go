package transport

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// TestLongMethodNameIsRefused checks that refusing a call with a very long method name does not end the connection,
// which other calls share.
func TestLongMethodNameIsRefused(t *testing.T) {
	_, e, address := serve(t, Config{})
	c := dial(t, address)
	ctx, cancel := context.WithCancel(t.Context())
	waits := make(chan error, 1)
	go func() {
		_, err := call(ctx, c, []byte(askWait))
		waits <- err
	}()
	<-e.entered
	err := c.Invoke(t.Context(), "/"+strings.Repeat("ü", 10_000)+"/x", wrapperspb.Bytes(nil), new(wrapperspb.BytesValue))
	require.Equal(t, codes.Unimplemented, status.Code(err), "%.200v", err)
	cancel()
	require.Equal(t, codes.Canceled, status.Code(<-waits))
}

// TestStreamIDExhaustion checks that a connection serves calls up to the highest stream ID, and that the client can
// still cancel the connection's first call afterwards.
func TestStreamIDExhaustion(t *testing.T) {
	srv, e := run(t, Config{})
	r := dialRaw(t, srv, true)
	waits, first := r.call(askWait)
	_, err := r.write(waits)
	require.NoError(t, err)
	<-e.entered
	r.stream = maxStreamID - 4
	for range 2 {
		require.True(t, r.tryCall(t))
	}
	// Open a stream with the highest possible ID. Cancel it and the first stream in the same write.
	given, id := r.call(askWait)
	_, err = r.write(given, appendReset(nil, id, codeCancel), appendReset(nil, first, codeCancel))
	require.NoError(t, err)
	require.ErrorIs(t, <-e.waitEnded, context.Canceled)
	require.EqualValues(t, maxStreamID, id)
}
