package transport

import (
	"bytes"
	"crypto/tls"
	"net"
	"net/http/httptest"
	"slices"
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

// A graceful stop just closes the connections that are in their handshake. So no call may run on such a connection, even if
// it arrives in one packet with the client's settings.
func TestHandshakeEndsBeforeFirstCall(t *testing.T) {
	srv := New(Config{})
	defer srv.Stop()
	srv.RegisterService(&echoDesc, &echo{})
	var steps []string
	srv.HandleBatch(func(calls []*Call) {
		steps = append(steps, "call")
		calls[0].Serve()
	}, pathUnary)
	frames, _ := newEncoder().call("x")
	packet := slices.Concat([]byte(preface), appendFrame(nil, 0, frameSettings, 0, 0), frames)
	srv.newConn(&scriptedConn{in: bytes.NewReader(packet)}, nil).serve(func() { steps = append(steps, "handshake") })
	require.Equal(t, []string{"handshake", "call"}, steps)
}
