package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"math/rand/v2"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
)

// TestNoCallIsLost stops the server gracefully, and checks that every call whose handler ran is answered.
func TestNoCallIsLost(t *testing.T) {
	from := httptest.NewTLSServer(nil) // The test needs only this server's certificate.
	defer from.Close()
	roots := x509.NewCertPool()
	roots.AddCert(from.Certificate())
	for i := range 20 {
		var done atomic.Int64
		cfg := Config{Unary: func(ctx context.Context, r any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
			done.Add(1)
			return h(ctx, r)
		}}
		var options []grpc.DialOption
		if i%2 == 1 {
			cfg.Credentials = tlsCredentials{credentials.NewTLS(&tls.Config{
				Certificates: from.TLS.Certificates, NextProtos: []string{"h2"}, MinVersion: tls.VersionTLS12,
			})}
			options = append(options, grpc.WithTransportCredentials(credentials.NewClientTLSFromCert(roots, "example.com")))
		}
		srv, _, address := serve(t, cfg)
		var answered atomic.Int64
		var wg sync.WaitGroup
		for range 2 {
			c := dial(t, address, options...)
			for range 8 {
				wg.Go(func() {
					for {
						b := randomBytes(rand.IntN(2000))
						if rand.IntN(50) == 0 {
							b = randomBytes(rand.IntN(600_000))
						}
						_, err := call(t.Context(), c, b)
						if err != nil {
							assert.Equal(t, codes.Unavailable, status.Code(err), "%v", err)
							return
						}
						answered.Add(1)
					}
				})
			}
		}
		enough := int64(1 + rand.IntN(300))
		require.Eventually(t, func() bool { return answered.Load() >= enough }, testTimeout, pollInterval)
		srv.GracefulStop()
		wg.Wait()
		require.Equal(t, done.Load(), answered.Load(), "run %d", i)
	}
}
