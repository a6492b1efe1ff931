package call

import (
	"context"
	"encoding/json"
	"errors"
	"hash/maphash"
	"io"
	"net"
	"net/http"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/serving/jsonapi"
)

// The JSON API is a gRPC client of this server. A call's claim ends when that client has the answer, but the answer stays
// in memory until the HTTP client has read it. So the HTTP request has a claim of its own.

// textCopies is the memory of a decoded message together with its JSON text, in multiples of its size.
const textCopies = 4

type jsonClaimKey struct{}

// ClaimJSON counts the memory of the requests that next serves.
func (cs *Claims) ClaimJSON(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var answer memory.Claim
		answer.Open(cs.budget, textCopies, 0)
		defer answer.Close()
		r = r.WithContext(context.WithValue(r.Context(), jsonClaimKey{}, &answer))
		if !jsonapi.StreamsRequests(r) {
			body := &claimedBody{ReadCloser: r.Body, budget: cs.budget, flow: cs.senderOf(r)}
			if bytes := int(min(r.ContentLength, int64(cs.maxRequestBytes))); bytes > callBytes && !cs.budget.HasUploadRoom(body.flow, textCopies*bytes) {
				writeTooManyRequests(w, cs.Refuse())
				return
			}
			defer body.release()
			r.Body = body
		}
		next.ServeHTTP(w, r)
	})
}

// senderOf returns the flow of a request's body. A crowd has a connection for each request, so long bodies count for their
// host.
func (cs *Claims) senderOf(r *http.Request) uint64 {
	sender := r.RemoteAddr
	if host, _, err := net.SplitHostPort(sender); err == nil && (r.ContentLength < 0 || r.ContentLength > memory.FreeBytes/textCopies) {
		sender = host
	}
	return maphash.String(cs.flowSeed, sender)
}

// writeTooManyRequests answers as the JSON API does if a call fails with err.
func writeTooManyRequests(w http.ResponseWriter, err error) {
	st := status.Convert(err)
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusTooManyRequests)
	_ = json.NewEncoder(w).Encode(map[string]any{"code": int(st.Code()), "message": st.Message()}) // The client may have left.
}

// claimedBody is a request body that fails if there is no memory for it.
type claimedBody struct {
	io.ReadCloser
	budget *memory.Budget
	flow   uint64

	mu         sync.Mutex // guards the fields below. The budget's lock is taken under it
	request    memory.Request
	bytes      int
	isReleased bool
}

func (b *claimedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.bytes += n
	if b.bytes > callBytes && !b.isReleased && !b.request.TakeUpload(b.budget, b.flow, textCopies*b.bytes) {
		return 0, errors.New(rpctypes.ErrorDesc(rpctypes.ErrGRPCRequestTooManyRequests))
	}
	return n, err
}

// release gives the memory back. A goroutine of the handler may still read afterwards.
func (b *claimedBody) release() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.isReleased = true
	b.request.Release()
}

// countJSONAnswer records that the HTTP request of ctx, if there is one, now holds the message m. m may be nil.
func countJSONAnswer(ctx context.Context, m any) {
	if c, ok := ctx.Value(jsonClaimKey{}).(*memory.Claim); ok {
		message, _ := m.(proto.Message)
		c.Resize(proto.Size(message))
	}
}

// JSONConn is the connection of the JSON API. It counts each answer in the claim of its HTTP request ([Claims.ClaimJSON]).
type JSONConn struct{ grpc.ClientConnInterface }

// Invoke implements grpc.ClientConnInterface.
func (c JSONConn) Invoke(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	defer countJSONAnswer(ctx, reply)
	return c.ClientConnInterface.Invoke(ctx, method, req, reply, opts...)
}

// NewStream implements grpc.ClientConnInterface.
func (c JSONConn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := c.ClientConnInterface.NewStream(ctx, desc, method, opts...)
	if err != nil {
		return nil, err
	}
	return jsonStream{stream, func(m any) { countJSONAnswer(ctx, m) }}, nil
}

type jsonStream struct {
	grpc.ClientStream
	onHeld func(m any)
}

// RecvMsg implements grpc.ClientStream. The previous message has been written by now.
func (s jsonStream) RecvMsg(m any) error {
	s.onHeld(nil)
	defer s.onHeld(m)
	return s.ClientStream.RecvMsg(m)
}
