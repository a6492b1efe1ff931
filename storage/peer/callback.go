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

// Sometimes member A cannot dial member B, although B can dial A. In that case A asks B to call back, and B
// opens a new connection to A. Both members then use the connection as if A had dialed it.
//
// Dialing can fail in one direction because of a firewall, NAT, or a name that does not resolve yet. It can also fail
// because A's certificate does not list A's source address.

// callbackURL is the placeholder URL of a connection that the other member has dialed at this member's request. It
// appears in log messages, for example.
const callbackURL = "(callback)"

var errNoCallback = errors.New("peer: the other member did not open a connection back to this member")

// callback is a stream that another member has dialed at this member's request.
type callback struct {
	stream
	raw net.Conn
	// release unblocks acceptCallback, the gRPC handler that keeps the stream open.
	release func()
}

func (c *callback) cut() { _ = c.raw.Close() }

func (c *callback) close() {
	c.cut()
	c.release()
}

// watch does nothing, because gRPC's keepalive already detects when an accepted connection is dead.
func (*callback) watch(context.Context, *Config, func(time.Duration)) {}

// askForCallback asks the other member to dial this member, and waits at most the dial timeout. It returns a stream for
// the given gRPC method, with the handshake already done. The stream ends when ctx ends.
func (p *peer) askForCallback(ctx context.Context, method string) (*callback, error) {
	in := p.t.inbound(p.id)
	if in == nil || !in.callsBack || in.out.push(record{kind: recordCallBack}, false) != nil {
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
		err = p.hello().handshake(c)
	}
	if err != nil {
		c.close()
		return nil, err
	}
	stop := context.AfterFunc(ctx, c.cut)
	context.AfterFunc(c.Context(), func() { stop() })
	return c, nil
}

// acceptCallback handles the stream that arrives after this member has asked a peer to dial it. It passes the stream to
// the goroutine that waits in askForCallback.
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
	case p.callbacks <- &callback{st, raw, sync.OnceFunc(func() { close(released) })}:
		// Returning would end the stream, so wait for callback.close.
		<-released
	case <-limit.Done(): // Nothing is waiting for the callback any more.
	}
	return nil
}

// callBack handles a request from a peer that cannot dial this member: it dials that peer in the background. If too
// many connections that the peer has requested are still open, callBack does nothing.
func (p *peer) callBack() {
	select {
	case p.callingBack <- struct{}{}:
	default:
		return
	}
	p.t.background.Go(func() {
		defer func() { <-p.callingBack }()
		if err := p.serveCallback(); err != nil {
			p.log.Debug("a callback connection to a member has ended", slog.Any("error", err))
		}
	})
}

// dialedCallback is a stream that this member has dialed because a peer asked it to. The handshake on the stream is
// accepted only from that peer.
type dialedCallback struct {
	stream
	member uint64
}

// bypassesTLS reports whether a callback to rawURL would be unencrypted although all listeners require TLS.
func (t *Transport) bypassesTLS(rawURL string) bool {
	u, err := url.Parse(rawURL)
	return t.cfg.TLSOnly && (err != nil || !isSecure(u))
}

// serveCallback dials a peer that has asked for a callback, and then acts as the server on the new connection. The
// peer's first message names the gRPC method to serve.
func (p *peer) serveCallback() error {
	l, st, err := p.dial(p.ctx, slices.DeleteFunc(slices.Clone(p.routes()), p.t.bypassesTLS), callBackMethod)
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
	case snapshotMethod:
		err = p.t.serveSnapshot(dialedCallback{st, p.id}, l.conn.Load())
	default:
		err = ErrProtocol
	}
	// Closing the connection now could lose our last answer, which may still be in flight. Wait for the other side to
	// receive the answer and end the stream.
	for err == nil && st.RecvMsg(&m) == nil {
		m.free()
	}
	return err
}
