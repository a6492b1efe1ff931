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

// TestStopWaitsOnce: closing a TLS connection whose client does not read takes seconds. Stop waits for all
// of them concurrently.
func TestStopWaitsOnce(t *testing.T) {
	from := httptest.NewTLSServer(nil) // which has a certificate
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
			newRaw(t, tls.Client(client, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}}), true) //nolint:gosec // It is its own.
		}
		synctest.Wait()
		require.Len(t, connsOf(srv), 10)
		began := clock.Real{}.Now()
		srv.Stop()
		require.Less(t, clock.Real{}.Since(began), 10*time.Second)
	})
}
