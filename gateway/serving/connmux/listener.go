package connmux

import (
	"crypto/tls"
	"net"

	"github.com/pebbledash/pebbledash/pkg/entrance"
)

// Listener wraps l for the gRPC server. If l is a TLS listener, its configuration must come from [ServerTLS].
func (m *Mux) Listener(l net.Listener) net.Listener {
	return &listener{Listener: l, mux: m}
}

// OptionalTLSListener is like Listener, for a port that accepts both TLS and plain text. TLS connections use the given
// configuration.
func (m *Mux) OptionalTLSListener(l net.Listener, config *tls.Config) net.Listener {
	return &listener{Listener: l, mux: m, optionalTLS: ServerTLS(config)}
}

// HTTPOnlyListener is like Listener, for a port that serves no gRPC. If config is not nil, the port accepts both TLS and
// plain text.
//
// REQUIRES: Config.IsSplit is set.
func (m *Mux) HTTPOnlyListener(l net.Listener, config *tls.Config) net.Listener {
	only := &listener{Listener: l, mux: m, isHTTPOnly: true}
	if config != nil {
		only.optionalTLS = ServerTLS(config)
	}
	return only
}

// HTTPListener returns the listener for the HTTP server.
func (m *Mux) HTTPListener() net.Listener { return httpListener{m} }

type listener struct {
	net.Listener
	mux *Mux
	// optionalTLS, if set, allows both TLS and plain text. The client's first byte decides which is used.
	optionalTLS *tls.Config
	// isHTTPOnly is set if no connection may reach the gRPC server.
	isHTTPOnly bool
}

func (l *listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if slot, ok := l.mux.limiter.Admit(c); ok {
			return &conn{Wrapper: entrance.Wrapper{Conn: c}, raw: c, slot: slot, optionalTLS: l.optionalTLS, isHTTPOnly: l.isHTTPOnly}, nil
		}
		_ = c.Close()
	}
}

// httpListener passes connections to the HTTP server.
type httpListener struct{ mux *Mux }

func (l httpListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.mux.http:
		return c, nil
	case <-l.mux.stopping:
		return nil, net.ErrClosed
	}
}

func (l httpListener) Close() error   { return nil }
func (l httpListener) Addr() net.Addr { return &net.TCPAddr{} }
