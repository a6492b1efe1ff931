package transport

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// callContext is a call's context, embedded in Call. The connection cancels it and enforces its deadline (deadline.go).
type callContext struct {
	// base carries the peer and the metadata.
	base     context.Context //nolint:containedctx // callContext is itself a context.
	deadline time.Time
	call     *Call

	// ctxMu guards the fields below. No other lock is taken while it is held.
	ctxMu sync.Mutex
	// done is created lazily, because most calls end before anything waits on Done.
	done       chan struct{}
	err        error
	afterFuncs []*func()
}

var _ context.Context = (*callContext)(nil)

// Deadline implements context.Context.
func (x *callContext) Deadline() (time.Time, bool) { return x.deadline, !x.deadline.IsZero() }

// Done implements context.Context.
func (x *callContext) Done() <-chan struct{} {
	x.ctxMu.Lock()
	defer x.ctxMu.Unlock()
	if x.done == nil {
		x.done = make(chan struct{})
		if x.err != nil {
			close(x.done)
		}
	}
	return x.done
}

// Err implements context.Context.
func (x *callContext) Err() error {
	x.ctxMu.Lock()
	defer x.ctxMu.Unlock()
	return x.err
}

// Value implements context.Context.
func (x *callContext) Value(key any) any {
	if key == x.call.conn.server.streamKey {
		return grpc.ServerTransportStream(transportStream{x.call})
	}
	return x.base.Value(key)
}

// AfterFunc arranges to run f when x ends. Functions such as context.WithCancel use this method, so they need no
// goroutine to watch x.
func (x *callContext) AfterFunc(f func()) (stop func() bool) {
	x.ctxMu.Lock()
	defer x.ctxMu.Unlock()
	if x.err != nil {
		go f()
		return func() bool { return false }
	}
	x.afterFuncs = append(x.afterFuncs, &f)
	return func() bool {
		x.ctxMu.Lock()
		defer x.ctxMu.Unlock()
		i := slices.Index(x.afterFuncs, &f)
		if i >= 0 {
			x.afterFuncs = slices.Delete(x.afterFuncs, i, i+1)
		}
		return i >= 0
	}
}

// end cancels the context. It does nothing if the context has already ended.
func (x *callContext) end(err error) {
	x.ctxMu.Lock()
	if x.err != nil {
		x.ctxMu.Unlock()
		return
	}
	x.err = err
	if x.done != nil {
		close(x.done)
	}
	after := x.afterFuncs
	x.afterFuncs = nil
	x.ctxMu.Unlock()
	for _, f := range after {
		(*f)()
	}
}

// keyProbe is a context that records the key passed to Value. It reveals grpc-go's unexported key for the transport
// stream.
type keyProbe struct {
	context.Context //nolint:containedctx // keyProbe is itself a context.
	key             any
}

func (p *keyProbe) Value(key any) any {
	p.key = key
	return nil
}

func findStreamKey() any {
	p := &keyProbe{Context: context.Background()}
	grpc.ServerTransportStreamFromContext(p)
	return p.key
}

// transportStream is the value that grpc.SetHeader and similar functions find in a call's context.
type transportStream struct{ call *Call }

var _ grpc.ServerTransportStream = transportStream{}

// Method implements grpc.ServerTransportStream.
func (t transportStream) Method() string { return t.call.request.method.name }

// SetHeader implements grpc.ServerTransportStream.
func (t transportStream) SetHeader(md metadata.MD) error {
	if md.Len() == 0 {
		return nil
	}
	c := t.call.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if t.call.headerSent || t.call.closed {
		return errHeaderSent
	}
	return t.call.mergeMetadataLocked(&t.call.header, md)
}

// SendHeader implements grpc.ServerTransportStream.
func (t transportStream) SendHeader(md metadata.MD) error {
	c := t.call.conn
	c.mu.Lock()
	if t.call.headerSent || t.call.closed {
		c.mu.Unlock()
		return errHeaderSent
	}
	if err := t.call.mergeMetadataLocked(&t.call.header, md); err != nil {
		c.mu.Unlock()
		return err
	}
	t.call.sendHeaderLocked()
	c.mu.Unlock()
	c.flush()
	return nil
}

// SetTrailer implements grpc.ServerTransportStream.
func (t transportStream) SetTrailer(md metadata.MD) error {
	if md.Len() == 0 {
		return nil
	}
	c := t.call.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if t.call.closed {
		return errHeaderSent
	}
	return t.call.mergeMetadataLocked(&t.call.trailer, md)
}

// mergeMetadataLocked adds md to the call's header or trailer, unless the result would exceed the client's limit on
// header lists.
func (s *Call) mergeMetadataLocked(to *metadata.MD, md metadata.MD) error {
	md = metadata.Join(*to, md)
	if s.headerRoomLocked(md) < 0 {
		return errHeaderList
	}
	*to = md
	return nil
}

var (
	errHeaderSent = status.Error(codes.Internal, "transport: the call's metadata can no longer be changed or sent")
	errHeaderList = status.Error(codes.Internal, "transport: the metadata is larger than the client accepts")
)
