package serving

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// testTimeout bounds every wait and every request.
	testTimeout  = 30 * time.Second
	pollInterval = 10 * time.Millisecond
	loaders      = 4
)

// secureConfig configures a member to require client certificates on all listeners, using the certificate files in f.
// It also returns the member's metrics URL.
func secureConfig(t *testing.T, f folder) (cfg server.Config, ops string) {
	t.Helper()
	urls, err := server.FreeURLs(3)
	require.NoError(t, err)
	for i, u := range urls {
		urls[i] = strings.Replace(u, "http:", "https:", 1)
	}
	return server.Config{
		Binary: target.Path, ClientURL: urls[0], PeerURL: urls[1],
		Args: []string{
			"--listen-metrics-urls=" + urls[2],
			"--client-cert-auth", "--trusted-ca-file=" + f.path("ca.crt"),
			"--cert-file=" + f.path("server.crt"), "--key-file=" + f.path("server.key"),
			"--peer-client-cert-auth", "--peer-trusted-ca-file=" + f.path("ca.crt"),
			"--peer-cert-file=" + f.path("server.crt"), "--peer-key-file=" + f.path("server.key"),
		},
	}, urls[2]
}

// connect returns a client on a connection of its own.
func connect(t *testing.T, endpoint string, config *tls.Config) *clientv3.Client {
	t.Helper()
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, TLS: config, Logger: zap.NewNop()})
	require.NoError(t, err)
	return c
}

// put opens a new connection, puts a key, and disconnects.
func put(t *testing.T, endpoint string, config *tls.Config) error {
	t.Helper()
	c := connect(t, endpoint, config)
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	_, err := c.Put(ctx, "k", "v")
	return err
}

// presentedName connects to endpoint, and returns the name in the server's certificate.
func presentedName(t *testing.T, endpoint string, config *tls.Config) (string, error) {
	t.Helper()
	u, err := url.Parse(endpoint)
	require.NoError(t, err)
	d := tls.Dialer{Config: config}
	conn, err := d.DialContext(t.Context(), "tcp", u.Host)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	return conn.(*tls.Conn).ConnectionState().PeerCertificates[0].Subject.CommonName, nil
}

// waitRefused waits until a server rejects the client with an error that contains wantText.
func waitRefused(t *testing.T, endpoint string, config *tls.Config, wantText string) {
	t.Helper()
	var err error
	require.Eventually(t, func() bool {
		err = rejectionError(t, endpoint, config)
		return err != nil && strings.Contains(err.Error(), wantText)
	}, testTimeout, pollInterval, "%s does not say %q", endpoint, wantText)
}

// rejectionError returns the error with which a server rejects a client. If the server accepts the client, it returns a
// read error after a second.
func rejectionError(t *testing.T, endpoint string, config *tls.Config) error {
	t.Helper()
	u, err := url.Parse(endpoint)
	require.NoError(t, err)
	d := tls.Dialer{Config: config}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	conn, err := d.DialContext(ctx, "tcp", u.Host)
	if err != nil {
		return err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	_, err = conn.Read(make([]byte, 1)) // In TLS 1.3 a client learns of a rejection only when it reads.
	return err
}

// load runs several clients continuously. Each client uses one long-lived connection, and also keeps opening new
// ones. A watch must see all their writes.
type load struct {
	t        *testing.T
	endpoint string
	config   func() *tls.Config
	stopping atomic.Bool
	puts     atomic.Int64
	wg       sync.WaitGroup
}

func (l *load) start() {
	for i := range loaders {
		l.wg.Go(func() { l.put(fmt.Sprintf("load/%d", i)) })
	}
}

// put keeps writing a key, and checks that a watch on the long-lived connection sees each version.
func (l *load) put(key string) {
	staying := connect(l.t, l.endpoint, l.config())
	defer staying.Close()
	ctx, cancel := context.WithCancel(l.t.Context())
	defer cancel()
	events := staying.Watch(ctx, key, clientv3.WithRev(1))
	for version := int64(1); !l.stopping.Load(); version += 2 {
		fresh := connect(l.t, l.endpoint, l.config())
		for _, c := range []*clientv3.Client{staying, fresh} {
			bounded, cancel := context.WithTimeout(ctx, testTimeout)
			_, err := c.Put(bounded, key, "v")
			cancel()
			if err != nil {
				l.t.Errorf("put %d of %s: %v", version, key, err)
				l.stopping.Store(true)
			}
			l.puts.Add(1)
		}
		fresh.Close()
		for seen := version; seen <= version+1 && !l.stopping.Load(); {
			select {
			case resp, ok := <-events:
				if !ok || resp.Err() != nil {
					l.t.Errorf("watch of %s: %v", key, resp.Err())
					l.stopping.Store(true)
				}
				for _, e := range resp.Events {
					if e.Kv.Version != seen {
						l.t.Errorf("watch of %s: version %d, not %d", key, e.Kv.Version, seen)
					}
					seen++
				}
			case <-time.After(testTimeout): //nolint:forbidigo // The bound of a test.
				l.t.Errorf("watch of %s: silent", key)
				l.stopping.Store(true)
			}
		}
	}
}

// runWithTraffic surrounds a call of fn with client traffic: it waits for several requests to complete before and after
// the call.
func (l *load) runWithTraffic(fn func()) {
	l.t.Helper()
	for range 2 {
		before := l.puts.Load()
		require.Eventually(l.t, func() bool { return l.stopping.Load() || l.puts.Load() >= before+4*loaders }, testTimeout, pollInterval)
		if fn != nil {
			fn()
			fn = nil
		}
	}
}

func (l *load) stop() {
	l.stopping.Store(true)
	l.wg.Wait()
}

// TestRotationUnderLoad replaces the certificate, the key and the CA while clients send requests. Every request must
// succeed.
func TestRotationUnderLoad(t *testing.T) {
	f := folder(t.TempDir())
	first := newAuthority(t, "first CA")
	second := newAuthority(t, "second CA")
	f.writeCABundle(t, "ca.crt", first)
	f.put(t, "server", issue(t, first, "one"))
	cfg, ops := secureConfig(t, f)
	s := server.Run(t, cfg)

	old := issue(t, first, "old client")
	renewed := issue(t, second, "new client")
	var mine atomic.Pointer[tls.Certificate]
	mine.Store(&old)
	as := func(c *tls.Certificate) *tls.Config {
		return &tls.Config{
			RootCAs:              pool(first, second),
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return c, nil },
		}
	}
	await := func(endpoint, name string) {
		require.Eventually(t, func() bool {
			got, err := presentedName(t, endpoint, as(mine.Load()))
			return err == nil && got == name
		}, testTimeout, pollInterval, name)
	}
	l := &load{t: t, endpoint: s.Endpoint(), config: func() *tls.Config { return as(mine.Load()) }}
	l.start()
	defer l.stop()
	endpoints := []string{s.Endpoint(), s.PeerURL(), ops}
	for round := range 3 {
		name := fmt.Sprintf("renewed %d", round)
		l.runWithTraffic(func() { f.put(t, "server", issue(t, first, name)) })
		for _, e := range endpoints {
			await(e, name)
		}
	}
	// The member ignores a broken key or CA file.
	l.runWithTraffic(func() {
		f.write(t, "server.key")
		f.write(t, "ca.crt")
	})
	l.runWithTraffic(func() { f.writeCABundle(t, "ca.crt", first, second) })
	require.Eventually(t, func() bool { return put(t, s.Endpoint(), as(&renewed)) == nil }, testTimeout, pollInterval)
	l.runWithTraffic(func() { f.put(t, "server", issue(t, second, "two")) })
	for _, e := range endpoints {
		await(e, "two")
	}
	l.runWithTraffic(func() { mine.Store(&renewed) })
	f.writeCABundle(t, "ca.crt", second)
	// The first CA is no longer trusted. Every listener refuses that CA's certificates, and tells the client why.
	for _, e := range endpoints {
		waitRefused(t, e, as(&old), "tls: unknown certificate authority")
		waitRefused(t, e, &tls.Config{RootCAs: pool(second)}, "tls: certificate required")
	}
	l.runWithTraffic(nil)
	l.stop()
	t.Logf("%d requests", l.puts.Load())

	require.NoError(t, put(t, s.Endpoint(), as(&renewed)))
	log, err := os.ReadFile(s.LogPath())
	require.NoError(t, err)
	require.Contains(t, string(log), "a client's TLS handshake failed")
	require.Contains(t, string(log), "certificate signed by unknown authority")
}

// Members keep talking to each other over TLS while their certificates and authorities are replaced. New connections
// use the new certificates.
func TestRotationBetweenMembers(t *testing.T) {
	f := folder(t.TempDir())
	first := newAuthority(t, "first CA")
	second := newAuthority(t, "second CA")
	f.writeCABundle(t, "ca.crt", first)
	f.put(t, "member", issue(t, first, "one"))
	members := startSecureCluster(t, f)
	writes := func() {
		t.Helper()
		for _, m := range members {
			require.NoError(t, put(t, m.Endpoint(), nil))
		}
	}
	writes()
	f.writeCABundle(t, "ca.crt", first, second)
	next := issue(t, second, "two")
	trusted := &tls.Config{RootCAs: pool(first, second), Certificates: []tls.Certificate{next}}
	reach := func(name string) {
		t.Helper()
		for _, m := range members {
			require.Eventually(t, func() bool {
				got, err := presentedName(t, m.PeerURL(), trusted)
				return err == nil && got == name
			}, testTimeout, pollInterval)
		}
	}
	reach("one")
	f.put(t, "member", next)
	reach("two")
	f.writeCABundle(t, "ca.crt", second)
	writes()
	// Each member restarts, and connects to the others with the new certificates.
	for _, m := range members {
		_, err := m.Stop()
		require.NoError(t, err)
		require.NoError(t, m.Restart(t.Context()))
		writes()
	}
}

func startSecureCluster(t *testing.T, f folder) []*server.Server {
	t.Helper()
	members := server.PrepareCluster(t, server.Config{Binary: target.Path, Args: []string{
		"--peer-client-cert-auth", "--peer-trusted-ca-file=" + f.path("ca.crt"), "--peer-cert-allowed-cn=one,two",
		"--peer-cert-file=" + f.path("member.crt"), "--peer-key-file=" + f.path("member.key"),
	}}, 3)
	for _, m := range members {
		m.Config().PeerURL = strings.Replace(m.PeerURL(), "http:", "https:", 1)
	}
	members.SetInitialCluster()
	require.NoError(t, members.Start(t.Context()))
	return members
}

// With --auto-tls a member generates its own certificates and reuses them after a restart. A client must trust these
// certificates or skip verification.
func TestAutoTLS(t *testing.T) {
	cfg, ops := secureConfig(t, folder(t.TempDir()))
	cfg.Args = []string{"--auto-tls", "--peer-auto-tls", "--listen-metrics-urls=" + ops}
	s := server.Run(t, cfg)
	for _, endpoint := range []string{s.Endpoint(), ops} {
		health, err := server.Fetch(t.Context(), &tls.Config{InsecureSkipVerify: true}, endpoint+"/health")
		require.NoError(t, err)
		require.JSONEq(t, `{"health":"true","reason":""}`, health)
	}
	require.NoError(t, put(t, s.Endpoint(), &tls.Config{InsecureSkipVerify: true}))
	pem, err := os.ReadFile(s.DataDir() + "/fixtures/client/cert.pem")
	require.NoError(t, err)
	trusting := &tls.Config{RootCAs: pool()}
	require.True(t, trusting.RootCAs.AppendCertsFromPEM(pem))
	require.NoError(t, put(t, s.Endpoint(), trusting))
	_, err = s.Stop()
	require.NoError(t, err)
	require.NoError(t, s.Restart(t.Context()))
	require.NoError(t, put(t, s.Endpoint(), trusting))
}
