package connmux

import (
	"crypto/tls"
	"slices"
)

// connKey has the conn in the context of a handshake at the door.
type connKey struct{}

// ServerTLS returns a configuration that is base and agrees with each client on
// the protocol that it will be served. TLS listeners that are handed to Serve
// need it; Config.TLS gets it by itself. Other listeners prefer HTTP/1.1 with it.
func ServerTLS(base *tls.Config) *tls.Config {
	with := func(c *tls.Config, proto string) *tls.Config {
		c = c.Clone()
		c.GetConfigForClient = nil
		c.NextProtos = []string{proto}
		return c
	}
	http1, http2 := with(base, "http/1.1"), with(base, "h2")
	outer := base.Clone()
	outer.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		wantsHTTP1 := slices.Contains(hello.SupportedProtos, "http/1.1")
		if c, ok := hello.Context().Value(connKey{}).(*conn); ok && slices.Contains(hello.SupportedProtos, "h2") {
			c.offersBoth, wantsHTTP1 = wantsHTTP1, false
		}
		if base.GetConfigForClient != nil {
			c, err := base.GetConfigForClient(hello)
			if err != nil {
				return nil, err
			}
			if c != nil {
				if wantsHTTP1 {
					return with(c, "http/1.1"), nil
				}
				return with(c, "h2"), nil
			}
		}
		if wantsHTTP1 {
			return http1, nil
		}
		return http2, nil
	}
	return outer
}
