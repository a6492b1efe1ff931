package transport

import (
	"crypto/tls"
	"net"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/credentials"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// Stop must close connections concurrently. Closing a TLS connection takes
// seconds if its client does not read.
func TestStopClosesConnectionsConcurrently(t *testing.T) {
	from := httptest.NewTLSServer(nil) // started only to get a test certificate
	defer from.Close()
	synctest.Test(t, func(t *testing.T) {
		srv := New(Config{Credentials: tlsCredentials{credentials.NewTLS(&tls.Config{
			Certificates: from.TLS.Certificates, NextProtos: []string{"h2"}, MinVersion: tls.VersionTLS12,
		})}})
		for range 10 {
			client, server := net.Pipe()
			defer func() { _ = client.Close() }()
			srv.accepting.Add(1)
			go srv.serveConn(server)
			newRaw(t, tls.Client(client, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}}), true) //nolint:gosec // The server is the test's own.
		}
		synctest.Wait()
		require.Len(t, connsOf(srv), 10)
		began := clock.Real{}.Now()
		srv.Stop()
		require.Less(t, clock.Real{}.Since(began), 10*time.Second)
	})
}
