package serving

import (
	"crypto/tls"
	"net"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// connect returns the server's end of a connection that stays open.
func (s *tlsServer) connect(t *testing.T, client tls.Certificate) net.Conn {
	t.Helper()
	require.NoError(t, s.controller.RunOnce())
	l, err := tls.Listen("tcp", "127.0.0.1:0", s.Server())
	require.NoError(t, err)
	defer l.Close()
	own, err := new(net.Dialer).DialContext(t.Context(), "tcp", l.Addr().String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = own.Close() })
	accepted, err := l.Accept()
	require.NoError(t, err)
	t.Cleanup(func() { _ = accepted.Close() })
	go func() {
		_ = tls.Client(own, &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{client}}).HandshakeContext(t.Context())
	}()
	require.NoError(t, accepted.(*tls.Conn).HandshakeContext(t.Context()))
	return accepted
}

func TestStaleConnectionsAreReported(t *testing.T) {
	s := newTLSServer(t, nil)
	stale := func() (all []string) {
		s.check(t.Context())
		for _, c := range s.StaleConnections() {
			all = append(all, c.Client+": "+c.Reason)
		}
		return all
	}
	next := newAuthority(t, "second")
	early := s.connect(t, s.ca.issue(t, "early"))
	s.folder.write(t, "ca.crt", slices.Concat(s.ca.pem(), next.pem()))
	s.folder.put(t, "server", s.ca.issue(t, "server", "127.0.0.1"))
	require.Empty(t, stale(), "neither a further authority nor a renewal breaks a connection")

	const served = `early: it was served a certificate of the authority "CN=first", which this member no longer uses`
	s.folder.put(t, "server", next.issue(t, "server", "127.0.0.1"))
	require.Equal(t, []string{served}, stale())
	require.Equal(t, []string{served}, stale())
	require.Equal(t, 1, s.log.count("might not be made again"))

	late := s.connect(t, s.ca.issue(t, "late"))
	s.connect(t, next.issue(t, "renewed"))
	s.folder.write(t, "ca.crt", next.pem())
	const refused = `: its certificate is now refused: its authority "CN=first" is no longer trusted`
	require.Equal(t, []string{served + " or trusts", "early" + refused, "late" + refused}, stale())
	require.Equal(t, 4, s.log.count("might not be made again"))

	require.NoError(t, early.Close())
	require.NoError(t, late.Close())
	require.Empty(t, stale())
	require.Len(t, s.conns.list(), 1)
}

func TestNewAuthorityIsReportedWithoutClientCertificates(t *testing.T) {
	s := newTLSServer(t, func(_ folder, c *TLSConfig) { c.TrustedCAFile = "" })
	s.connect(t, s.ca.issue(t, "unused"))
	s.folder.put(t, "server", s.ca.issue(t, "server", "127.0.0.1"))
	s.check(t.Context())
	require.Empty(t, s.StaleConnections())

	s.folder.put(t, "server", newAuthority(t, "first").issue(t, "server", "127.0.0.1"))
	s.check(t.Context())
	require.Len(t, s.StaleConnections(), 1, "the authorities have only their name in common")
	require.Equal(t, "127.0.0.1", s.StaleConnections()[0].Client)
}
