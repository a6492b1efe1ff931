package gateway

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"io"
	"math/big"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// newTLSConfigs returns the TLS configurations of a server and of a client that trusts it.
func newTLSConfigs(t *testing.T) (server, client *tls.Config) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "gateway"},
		NotBefore: time.Unix(0, 0), NotAfter: time.Unix(1<<33, 0),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		IsCA:        true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	require.NoError(t, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	roots := x509.NewCertPool()
	roots.AddCert(cert)
	pair := tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
	return &tls.Config{Certificates: []tls.Certificate{pair}}, &tls.Config{RootCAs: roots}
}

// put sends a Put on a new connection.
func put(t *testing.T, addr string, opts ...grpc.DialOption) error {
	t.Helper()
	_, err := pb.NewKVClient(dial(t, addr, opts...)).Put(testContext(t), &pb.PutRequest{Key: []byte("k")})
	return err
}

// get fetches a page on a new connection.
func get(t *testing.T, url string, config *tls.Config) (proto, body string, err error) {
	t.Helper()
	transport := &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true, DisableKeepAlives: true}
	defer transport.CloseIdleConnections()
	req, err := http.NewRequestWithContext(testContext(t), http.MethodGet, url, http.NoBody)
	require.NoError(t, err)
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return "", "", err
	}
	defer func() { _ = resp.Body.Close() }()
	b, err := io.ReadAll(resp.Body)
	return resp.Proto, string(b), err
}

func TestLargeMetadataIsRefused(t *testing.T) {
	_, addr := serve(t, Config{}, newFakeStore())
	putWith := func(metadataBytes int) error {
		ctx := metadata.AppendToOutgoingContext(testContext(t), "padding", strings.Repeat("x", metadataBytes))
		_, err := pb.NewKVClient(dial(t, addr)).Put(ctx, &pb.PutRequest{Key: []byte("k")})
		return err
	}
	require.NoError(t, putWith(60<<10))
	require.Error(t, putWith(70<<10))
}

func TestOnePortForGRPCAndHTTP(t *testing.T) {
	serverTLS, clientTLS := newTLSConfigs(t)
	secure := grpc.WithTransportCredentials(credentials.NewTLS(clientTLS))
	const version = `{"etcdserver":"3.7.5","etcdcluster":"3.7.0","storage":"3.7.0"}`

	t.Run("plain", func(t *testing.T) {
		_, addr := serve(t, Config{}, newFakeStore())
		require.NoError(t, put(t, addr))
		_, body, err := get(t, "http://"+addr+"/version", nil)
		require.NoError(t, err)
		require.JSONEq(t, version, body)
		require.Error(t, put(t, addr, secure))
	})
	t.Run("secure", func(t *testing.T) {
		store := newFakeStore()
		authenticated := false
		store.do = func(ctx context.Context, _ evaluate.Op) (evaluate.Result, error) {
			p, _ := peer.FromContext(ctx)
			_, authenticated = p.AuthInfo.(credentials.TLSInfo)
			return evaluate.Result{Revision: fakeRevision}, nil
		}
		_, addr := serveTLS(t, Config{}, serverTLS, store)
		require.NoError(t, put(t, addr, secure))
		require.True(t, authenticated)
		proto, body, err := get(t, "https://"+addr+"/version", clientTLS)
		require.NoError(t, err)
		require.JSONEq(t, version, body)
		require.Equal(t, "HTTP/2.0", proto)
		require.Error(t, put(t, addr))
		old := clientTLS.Clone()
		old.NextProtos = []string{"http/1.1"}
		c, err := tls.Dial("tcp", addr, old)
		require.NoError(t, err)
		require.Equal(t, "http/1.1", c.ConnectionState().NegotiatedProtocol)
		require.NoError(t, c.Close())
		both := clientTLS.Clone()
		both.NextProtos = []string{"h2", "http/1.1"}
		require.NoError(t, put(t, addr, grpc.WithTransportCredentials(credentials.NewTLS(both))))
	})
	t.Run("either", func(t *testing.T) {
		s := New(Config{}, newFakeStore())
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		served := make(chan error, 1)
		go func() { served <- s.ServeOptionalTLS(l, serverTLS) }()
		addr := l.Addr().String()
		require.NoError(t, put(t, addr))
		require.NoError(t, put(t, addr, secure))
		for _, scheme := range []string{"http", "https"} {
			_, body, err := get(t, scheme+"://"+addr+"/version", clientTLS)
			require.NoError(t, err)
			require.JSONEq(t, version, body)
		}
		s.Close()
		require.NoError(t, <-served)
	})
	t.Run("renewed certificates", func(t *testing.T) {
		calls := 0
		renewing := &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			calls++
			return serverTLS, nil
		}}
		_, addr := serveTLS(t, Config{}, renewing, newFakeStore())
		require.NoError(t, put(t, addr, secure))
		proto, _, err := get(t, "https://"+addr+"/version", clientTLS)
		require.NoError(t, err)
		require.Equal(t, "HTTP/2.0", proto)
		require.Equal(t, 2, calls)
	})
}

func TestPendingConnectionLimit(t *testing.T) {
	s, addr := serve(t, Config{MaxPendingConnections: 2}, newFakeStore())
	open := func(text string) net.Conn {
		c, err := net.Dial("tcp", addr)
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		_, err = c.Write([]byte(text))
		require.NoError(t, err)
		return c
	}
	ended := func(c net.Conn) {
		require.NoError(t, c.SetDeadline(time.Now().Add(20*time.Second))) //nolint:forbidigo // A socket's deadline.
		n, err := io.Copy(io.Discard, c)
		require.LessOrEqual(t, n, int64(100), "the server sent more than gRPC's SETTINGS")
		require.NotErrorIs(t, err, os.ErrDeadlineExceeded, "the connection is still open") // A TCP reset also counts as closing the connection.
	}
	pending := func() bool { return s.mux.Connections().NumPending() == 2 }
	first := open("")
	require.Eventually(t, func() bool { return s.mux.Connections().NumPending() == 1 }, 20*time.Second, time.Millisecond)
	second := open("")
	require.Eventually(t, pending, 20*time.Second, time.Millisecond)
	// The Put opens a third connection, which exceeds the limit. The server closes the oldest pending connection to
	// make room.
	require.NoError(t, put(t, addr))
	ended(first)
	third := open("PRI *")
	require.Eventually(t, pending, 20*time.Second, time.Millisecond)
	require.Zero(t, s.mux.Connections().Refused())

	// Stop must close the two silent connections without waiting for their handshakes to time out.
	s.Stop(testContext(t))
	ended(second)
	ended(third)
	require.Zero(t, s.mux.Connections().NumPending())
	require.Eventually(t, func() bool { return s.mux.Connections().NumOpen() == 0 }, 20*time.Second, time.Millisecond)
}

func TestTooManyConnections(t *testing.T) {
	s, addr := serve(t, Config{MaxConnections: 1}, newFakeStore())
	first := dial(t, addr)
	_, err := pb.NewKVClient(first).Put(testContext(t), &pb.PutRequest{Key: []byte("k")})
	require.NoError(t, err)
	_, _, err = get(t, "http://"+addr+"/version", nil)
	require.Error(t, err)
	require.Positive(t, s.mux.Connections().Refused())
	require.NoError(t, first.Close())
	require.Eventually(t, func() bool { return s.mux.Connections().NumOpen() == 0 }, 20*time.Second, time.Millisecond)
	_, _, err = get(t, "http://"+addr+"/version", nil)
	require.NoError(t, err)
	require.Eventually(t, func() bool { return s.mux.Connections().NumOpen() == 0 }, 20*time.Second, time.Millisecond, "the closed HTTP connection is still counted")
}

func TestHandshakeTimeout(t *testing.T) {
	s, addr := serve(t, Config{HandshakeTimeout: 50 * time.Millisecond}, newFakeStore())
	c, err := net.Dial("tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	require.Eventually(t, func() bool { return s.mux.Connections().NumPending() == 1 || s.mux.Connections().NumOpen() == 0 }, 20*time.Second, time.Millisecond)
	require.NoError(t, c.SetDeadline(time.Now().Add(20*time.Second))) //nolint:forbidigo // A socket's deadline.
	_, err = c.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
	require.Eventually(t, func() bool { return s.mux.Connections().NumOpen() == 0 }, 20*time.Second, time.Millisecond)
}

// A client that offers both HTTP/2 and HTTP/1.1 can use gRPC, pages and
// JSON on one connection.
func TestOneConnectionForGRPCAndHTTP(t *testing.T) {
	serverTLS, clientTLS := newTLSConfigs(t)
	// The whitelist applies only to requests without TLS.
	s, addr := serveTLS(t, Config{HostWhitelist: []string{"other"}}, serverTLS, newFakeStore())
	client := &http.Transport{TLSClientConfig: clientTLS, ForceAttemptHTTP2: true}
	const putK = "\x00\x00\x00\x00\x03\x0a\x01k"
	for _, c := range []struct{ method, path, contentType, body, version, want, status string }{
		{http.MethodGet, "/version", "", "", "", "etcdserver", ""},
		{http.MethodPost, pb.KV_Put_FullMethodName, "application/grpc", putK, "", "\x00", "0"},
		{http.MethodPost, pb.KV_Put_FullMethodName, "application/grpc", putK, "\xff", "", "3"},
		{http.MethodPost, "/v3/kv/put", "application/json", `{"key":"aw=="}`, "", "revision", ""},
	} {
		req, err := http.NewRequestWithContext(testContext(t), c.method, "https://"+addr+c.path, strings.NewReader(c.body))
		require.NoError(t, err)
		req.Header.Set("Content-Type", c.contentType)
		req.Header.Set("Client-Api-Version", c.version)
		resp, err := client.RoundTrip(req)
		require.NoError(t, err)
		body, err := io.ReadAll(resp.Body)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Equal(t, http.StatusOK, resp.StatusCode, c.path)
		require.Contains(t, string(body), c.want)
		require.Equal(t, c.status, resp.Header.Get("Grpc-Status")+resp.Trailer.Get("Grpc-Status"))
		require.Equal(t, 1, s.mux.Connections().NumOpen())
	}
	s.Stop(testContext(t))
	require.Eventually(t, func() bool { return s.mux.Connections().NumOpen() == 0 }, 20*time.Second, time.Millisecond)
}
