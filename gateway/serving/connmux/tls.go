package connmux

import (
	"crypto/tls"
	"slices"
)

// connKey is the context key for the *conn on which a TLS handshake is running.
type connKey struct{}

// ServerTLS returns a copy of base that negotiates HTTP/2 or HTTP/1.1 with each client. Use it to configure a TLS
// listener. [Mux.OptionalTLSListener] calls ServerTLS itself.
func ServerTLS(base *tls.Config) *tls.Config {
	withProto := func(c *tls.Config, proto string) *tls.Config {
		c = c.Clone()
		c.GetConfigForClient = nil
		c.NextProtos = []string{proto}
		return c
	}
	http1 := withProto(base, "http/1.1")
	http2 := withProto(base, "h2")
	outer := base.Clone()
	outer.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		// If the client offers both HTTP/1.1 and HTTP/2, the choice depends on the listener. A Mux chooses HTTP/2,
		// because the client may want to use gRPC. Other listeners choose HTTP/1.1.
		wantsHTTP1 := slices.Contains(hello.SupportedProtos, "http/1.1")
		if _, ok := hello.Context().Value(connKey{}).(*conn); ok && slices.Contains(hello.SupportedProtos, "h2") {
			wantsHTTP1 = false
		}
		if base.GetConfigForClient != nil {
			c, err := base.GetConfigForClient(hello)
			if err != nil {
				return nil, err
			}
			if c != nil {
				if wantsHTTP1 {
					return withProto(c, "http/1.1"), nil
				}
				return withProto(c, "h2"), nil
			}
		}
		if wantsHTTP1 {
			return http1, nil
		}
		return http2, nil
	}
	return outer
}
