package transport

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http/httptest"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// tlsCredentials wraps gRPC's TLS credentials. Its connections are plain net.Conns, so the server cannot reach their
// file descriptors.
type tlsCredentials struct {
	credentials.TransportCredentials
}

func (c tlsCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	nc, info, err := c.TransportCredentials.ServerHandshake(raw)
	return struct{ net.Conn }{nc}, info, err
}

// TestOverTLS checks that calls and streams work without direct access to the socket.
func TestOverTLS(t *testing.T) {
	from := httptest.NewTLSServer(nil) // The test needs only this server's certificate.
	defer from.Close()
	_, _, address := serve(t, Config{Credentials: tlsCredentials{credentials.NewTLS(&tls.Config{
		Certificates: from.TLS.Certificates, NextProtos: []string{"h2"}, MinVersion: tls.VersionTLS12,
	})}})
	roots := x509.NewCertPool()
	roots.AddCert(from.Certificate())
	c := dial(t, address, grpc.WithTransportCredentials(credentials.NewClientTLSFromCert(roots, "example.com")))
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() { callAll(t, c) })
		wg.Go(func() { streamAll(t, c) })
	}
	wg.Wait()
}
