package loopback

import (
	"cmp"
	"context"
	"io"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
)

// Config configures a Loopback. All fields are required.
type Config struct {
	Tap    tap.ServerInHandle
	Unary  grpc.UnaryServerInterceptor
	Stream grpc.StreamServerInterceptor
	Codec  *grpccodec.Codec
	// MaxMessageBytes is the size of the largest request.
	MaxMessageBytes int
}

// A Loopback passes calls to the services that are registered with it.
type Loopback struct {
	cfg Config
	// methods holds the methods by their full names.
	methods  map[string]method
	isClosed atomic.Bool
}

// A method has either unary or stream.
type method struct {
	service any
	unary   grpc.MethodHandler
	stream  *grpc.StreamDesc
}

// New returns a Loopback without services.
func New(cfg Config) *Loopback { return &Loopback{cfg: cfg, methods: map[string]method{}} }

// RegisterService implements grpc.ServiceRegistrar.
func (l *Loopback) RegisterService(desc *grpc.ServiceDesc, service any) {
	prefix := "/" + desc.ServiceName + "/"
	for _, m := range desc.Methods {
		l.methods[prefix+m.MethodName] = method{service: service, unary: m.Handler}
	}
	for _, s := range desc.Streams {
		l.methods[prefix+s.StreamName] = method{service: service, stream: &s}
	}
}

// Close refuses all later calls. A running call ends with its context.
func (l *Loopback) Close() { l.isClosed.Store(true) }

// Trusted returns the connection on which the server calls itself on behalf of a client. Pass the context of the client's
// call, or one from [FromAddress].
func (l *Loopback) Trusted() Conn { return Conn{l, trustedCaller} }

// Untrusted returns the connection for calls whose outgoing metadata comes from a client.
func (l *Loopback) Untrusted() Conn { return Conn{l, untrustedCaller} }

// A Conn is the caller's end of a Loopback. Of the options of a call, it obeys only grpc.Header.
type Conn struct {
	loopback *Loopback
	// callerOf returns a context that has only the peer and the metadata for a handler.
	callerOf func(context.Context) (context.Context, metadata.MD)
}

// begin returns a method and the context for its handler, unless the call is refused.
func (c Conn) begin(ctx context.Context, name string) (context.Context, method, error) {
	m, ok := c.loopback.methods[name]
	switch {
	case !ok:
		return nil, m, status.Errorf(codes.Unimplemented, "unknown method %s", name)
	case c.loopback.isClosed.Load():
		return nil, m, rpctypes.ErrGRPCStopped
	case ctx.Err() != nil:
		return nil, m, ctx.Err()
	}
	values, md := c.callerOf(ctx)
	ctx = &handlerContext{Context: ctx, values: metadata.NewIncomingContext(values, md)}
	ctx, err := c.loopback.cfg.Tap(ctx, &tap.Info{FullMethodName: name, Header: md})
	return ctx, m, err
}

// Invoke implements grpc.ClientConnInterface.
func (c Conn) Invoke(ctx context.Context, name string, req, reply any, opts ...grpc.CallOption) error {
	l := c.loopback
	inner, m, err := c.begin(ctx, name)
	if err != nil {
		return toStatus(ctx, err)
	}
	resp, err := m.unary(m.service, inner, func(into any) error {
		data, err := l.cfg.Codec.Encode(req)
		if err != nil {
			return status.Errorf(codes.Internal, "grpc: error while marshaling: %v", err)
		}
		return l.decodeRequest(data, into)
	}, l.cfg.Unary)
	if err != nil {
		return toStatus(ctx, err)
	}
	data, err := l.encodeResponse(resp)
	if err != nil {
		return err
	}
	defer data.Free()
	for _, opt := range opts {
		if header, ok := opt.(grpc.HeaderCallOption); ok {
			*header.HeaderAddr = responseHeader()
		}
	}
	return l.decodeResponse(data, reply)
}

// responseHeader returns the header of each response. The JSON API shows it, as etcd's does.
func responseHeader() metadata.MD { return metadata.MD{"content-type": {"application/grpc"}} }

// decodeRequest frees data.
func (l *Loopback) decodeRequest(data mem.BufferSlice, into any) error {
	defer data.Free()
	if data.Len() > l.cfg.MaxMessageBytes {
		return status.Errorf(codes.ResourceExhausted, "grpc: received message larger than max (%d vs. %d)", data.Len(), l.cfg.MaxMessageBytes)
	}
	if err := l.cfg.Codec.Unmarshal(data, into); err != nil {
		return status.Errorf(codes.Internal, "grpc: error unmarshalling request: %v", err)
	}
	return nil
}

func (l *Loopback) encodeResponse(resp any) (mem.BufferSlice, error) {
	data, err := l.cfg.Codec.Marshal(resp)
	if err != nil {
		return nil, status.Errorf(codes.Internal, "grpc: error while marshaling: %v", err)
	}
	return data, nil
}

// decodeResponse does not free data. A handler takes that as the sign that its message has left the memory.
func (l *Loopback) decodeResponse(data mem.BufferSlice, into any) error {
	b := data.MaterializeToBuffer(&l.cfg.Codec.Buffers)
	defer b.Free()
	if err := proto.Unmarshal(b.ReadOnlyData(), into.(proto.Message)); err != nil {
		return status.Errorf(codes.Internal, "grpc: failed to unmarshal the received message: %v", err)
	}
	return nil
}

// toStatus returns the error that a gRPC client with the given context would get for a handler's error.
func toStatus(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		err = ctx.Err()
	}
	if st, ok := status.FromError(err); ok {
		return st.Err()
	}
	return status.FromContextError(err).Err()
}

// NewStream implements grpc.ClientConnInterface. The handler runs on a goroutine of its own.
func (c Conn) NewStream(ctx context.Context, _ *grpc.StreamDesc, name string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	server, err := c.newServerStream(ctx, name)
	if err != nil {
		return nil, err
	}
	client := &clientStream{ctx: ctx, server: server, responses: make(chan mem.BufferSlice), ended: make(chan struct{}), err: io.EOF}
	server.deliver = client.deliver
	go func() {
		defer close(client.ended)
		// A handler may take its caller's cancellation for a regular end.
		if err := server.run(); err != nil || ctx.Err() != nil {
			client.err = toStatus(ctx, cmp.Or(err, ctx.Err()))
		}
	}()
	return client, nil
}
