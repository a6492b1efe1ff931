package transport

import (
	"context"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
)

// TestLargeMetadata checks that headers and trailers of any length arrive.
func TestLargeMetadata(t *testing.T) {
	_, _, address := serve(t, Config{})
	c := dial(t, address)
	sent := string(randomBytes(40_000))
	var header, trailer metadata.MD
	ctx := metadata.AppendToOutgoingContext(t.Context(), keyEcho, sent)
	_, err := call(ctx, c, nil, grpc.Header(&header), grpc.Trailer(&trailer))
	require.NoError(t, err)
	require.Equal(t, []string{sent}, header[keyEcho])
	require.Equal(t, []string{sent}, trailer[keyEcho])
}

// TestHeaderIsSentOnce checks that the header is sent only once, even if Config.EncodeShort declines to encode the
// answer and the server falls back to Config.Codec.
func TestHeaderIsSentOnce(t *testing.T) {
	around := func(ctx context.Context, r any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		if err := grpc.SendHeader(ctx, metadata.Pairs("x", "y")); err != nil {
			return nil, err
		}
		return handle(ctx, r)
	}
	_, _, address := serve(t, Config{Unary: around, EncodeShort: func(b []byte, _ any) ([]byte, bool) { return b, false }})
	got, err := call(t.Context(), dial(t, address), []byte("hello"))
	require.NoError(t, err)
	require.Equal(t, "hello", string(got))
}

// TestHeaderListFits checks that a status is truncated, at a character boundary, to fit the client's limit
// on header lists.
func TestHeaderListFits(t *testing.T) {
	text := strings.Repeat("ü€%x", 1000)
	_, _, address := serve(t, Config{Unary: func(ctx context.Context, _ any, _ *grpc.UnaryServerInfo, _ grpc.UnaryHandler) (any, error) {
		if grpc.SetTrailer(ctx, metadata.Pairs(keyEcho, text)) == nil || grpc.SetTrailer(ctx, metadata.Pairs(keyEcho, "fits")) != nil {
			t.Error("only metadata that fits may be set")
		}
		st, _ := status.New(codes.NotFound, text).WithDetails(durationpb.New(7))
		return nil, st.Err()
	}})
	for _, limit := range []uint32{500, 501, 502, 503, 8192} { // The last limit is grpc-java's default.
		_, err := call(timeoutContext(t), dial(t, address, grpc.WithMaxHeaderListSize(limit)), nil)
		require.Equal(t, codes.NotFound, status.Code(err), "%.200v", err)
		got := status.Convert(err).Message()
		require.True(t, strings.HasPrefix(text, got) && utf8.ValidString(got), got)
		require.Greater(t, len(got), int(limit)/8)
	}
}
