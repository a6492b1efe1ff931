package peer

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"sync"
	"time"
)

// Sometimes member A cannot dial member B, although B can dial A. The cause may be a firewall, NAT, DNS, or a
// certificate that lacks A's source address. A then asks B to call back, and both use the new connection as if A had
// dialed it.

// callbackURL is the placeholder URL of a connection that the peer opened at this member's request.
const callbackURL = "(callback)"

var errNoCallback = errors.New("peer: the other member did not open a connection back to this member")

// callback is a stream that another member has dialed at this member's request.
type callback struct {
	stream
	raw net.Conn
	// release unblocks acceptCallback, the gRPC handler that keeps the stream open.
	release func()
	// version is the protocol version, once the handshake is done.
	version byte
}

func (c *callback) cut() { _ = c.raw.Close() }

func (c *callback) close() {
	c.cut()
	c.release()
}

// watch does nothing, because gRPC's keepalive already detects when an accepted connection is dead.
func (*callback) watch(context.Context, *Config, func(time.Duration)) {}

// askForCallback asks the peer to dial this member, and waits for the connection until the dial timeout expires. The
// returned stream has completed its handshake. It is closed when ctx is done.
func (p *peer) askForCallback(ctx context.Context, method string) (*callback, error) {
	in := p.t.inbound(p.id)
	if in == nil || in.out.push(record{kind: recordCallBack}, false) != nil {
		return nil, errNoCallback
	}
	limit, cancel := context.WithTimeout(ctx, p.t.cfg.Dial.Timeout)
	defer cancel()
	var c *callback
	select {
	case c = <-p.callbacks:
	case <-in.ctx.Done():
		return nil, errNoCallback
	case <-limit.Done():
		return nil, errNoCallback
	}
	defer context.AfterFunc(limit, c.cut)()
	err := c.SendMsg(outgoing([]byte(method)))
	if err == nil {
		c.version, err = p.hello().handshake(c)
	}
	if err != nil {
		c.close()
		return nil, err
	}
	stop := context.AfterFunc(ctx, c.cut)
	context.AfterFunc(c.Context(), func() { stop() })
	return c, nil
}

// acceptCallback handles a stream that a peer has opened at this member's request. It passes the stream to the
// goroutine that is waiting in askForCallback.
func (t *Transport) acceptCallback(st stream, raw net.Conn) error {
	h, ok, err := t.admit(st, raw)
	if !ok {
		return err
	}
	p := t.peer(h.from)
	if p == nil {
		return errClosed
	}
	if err := st.SendMsg(outgoing(h.welcome())); err != nil {
		return err
	}
	limit, cancel := context.WithTimeout(st.Context(), t.cfg.Dial.Timeout)
	defer cancel()
	released := make(chan struct{})
	select {
	case p.callbacks <- &callback{stream: st, raw: raw, release: sync.OnceFunc(func() { close(released) })}:
		// Returning would end the stream, so wait for callback.close.
		<-released
	case <-limit.Done(): // This member is no longer waiting for the stream.
	}
	return nil
}

// callBack opens a connection to the peer in the background, at the peer's request. It does nothing if too many such
// connections are open.
func (p *peer) callBack() {
	select {
	case p.callbackSem <- struct{}{}:
	default:
		return
	}
	p.t.background.Go(func() {
		defer func() { <-p.callbackSem }()
		if err := p.serveCallback(); err != nil {
			p.log.Debug("a callback connection to a member has ended", slog.Any("error", err))
		}
	})
}

// dialedCallback is a stream that this member has dialed at a peer's request. It holds the peer's ID, to check that the
// right member is at the other end.
type dialedCallback struct {
	stream
	member uint64
}

// bypassesTLS reports whether a callback to rawURL would violate Config.TLSOnly by not using TLS.
func (t *Transport) bypassesTLS(rawURL string) bool {
	u, err := url.Parse(rawURL)
	return t.cfg.TLSOnly && (err != nil || !isSecure(u))
}

// serveCallback opens a connection to a peer that cannot dial this member. It then serves the connection as if the peer
// had dialed it.
func (p *peer) serveCallback() error {
	l, st, err := p.dial(p.ctx, slices.DeleteFunc(slices.Clone(p.dialURLs()), p.t.bypassesTLS), callBackMethod)
	if err != nil {
		return err
	}
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer l.close()
	watcher.Go(func() { l.watch(st.Context(), &p.t.cfg, func(time.Duration) {}) })
	var m message
	if err := st.RecvMsg(&m); err != nil {
		return err
	}
	switch string(m.take()) {
	case talkMethod:
		err = p.t.serveTalk(dialedCallback{st, p.id}, l.conn.Load())
	case controlMethod:
		err = p.t.serveControl(dialedCallback{st, p.id}, l.conn.Load())
	case snapshotMethod:
		err = p.t.serveSnapshot(dialedCallback{st, p.id}, l.conn.Load())
	default:
		err = ErrProtocol
	}
	// Wait for the other side to end the stream. Closing now could lose our last answer.
	for err == nil && st.RecvMsg(&m) == nil {
		m.free()
	}
	return err
}
