package call

import (
	"context"
	"hash/maphash"
	"net"
	"net/http"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
)

// The JSON API is a gRPC client of this server. A call's claim ends when that client has the answer, but the answer stays
// in memory until the HTTP client has read it. So the HTTP request has a claim of its own.

// textCopies is the memory of a decoded message together with its JSON text, in multiples of its size.
const textCopies = 4

type jsonClaimKey struct{}

// ClaimJSON counts the memory of the answers that next serves.
func (cs *Claims) ClaimJSON(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var answer memory.Claim
		answer.Open(cs.budget, textCopies, 0)
		defer answer.Close()
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), jsonClaimKey{}, &answer)))
	})
}

// A JSONBody is the memory of the message that an HTTP request is sending, or has sent last. It implements jsonapi.Claim.
type JSONBody struct {
	claims *Claims
	// sender is the client's host, because a crowd has a connection for each request.
	sender uint64

	// flow is the resource that the message seems to be for. Only Await uses it.
	flow uint64

	// mu guards the fields below. The budget's lock is taken under it.
	mu sync.Mutex
	// upload is nil unless a message is arriving.
	upload  *memory.Upload
	request memory.Request
}

// NewJSONBody returns an empty claim for the messages of r.
func (cs *Claims) NewJSONBody(r *http.Request) *JSONBody {
	sender := r.RemoteAddr
	if host, _, err := net.SplitHostPort(sender); err == nil {
		sender = host
	}
	return &JSONBody{claims: cs, sender: maphash.String(cs.flowSeed, sender)}
}

// Await implements jsonapi.Claim.
func (b *JSONBody) Await(ctx context.Context, key []byte, bytes, headBytes int) error {
	cs := b.claims
	b.mu.Lock()
	upload := b.upload
	b.upload = nil
	b.mu.Unlock()
	if upload == nil {
		upload = new(memory.Upload)
		b.flow = cs.FlowOf(key)
	}
	bounded, cancel := context.WithTimeout(ctx, maxTurnWait)
	defer cancel()
	// The size is an upper bound, and must not exclude a message that fits.
	err := upload.Await(bounded, cs.budget, b.sender, b.flow, min(bytes, cs.budget.TotalBytes()/2), headBytes)
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case ctx.Err() != nil:
		upload.Release() // The last call of b.Release may have passed.
		return ctx.Err()
	case err != nil:
		return cs.Refuse()
	}
	b.upload = upload
	return nil
}

// Keep implements jsonapi.Claim.
func (b *JSONBody) Keep(bytes int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.upload != nil {
		b.upload.CompleteWith(&b.request, bytes)
		b.upload = nil
	}
}

// Release implements jsonapi.Claim.
func (b *JSONBody) Release() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.upload != nil {
		b.upload.Release()
		b.upload = nil
	}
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
