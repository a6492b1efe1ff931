package app

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/net/dns/dnsmessage"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/storage/member"
)

// process is a member that runs within the test.
type process struct {
	log    lockedBuffer
	done   chan error
	cancel context.CancelFunc
}

// startSingle starts a cluster of one member with these additional flags, and waits until it is ready. It returns the
// address for clients.
func startSingle(t *testing.T, args ...string) (p *process, addr string) {
	t.Helper()
	at := freeAddresses(t, 2)
	p = start(t, nil, append(args, "--data-dir="+t.TempDir(), "--listen-client-urls=http://"+at[0], "--advertise-client-urls=http://"+at[0],
		"--listen-peer-urls=http://"+at[1], "--initial-advertise-peer-urls=http://"+at[1])...)
	p.waitReady(t)
	return p, at[0]
}

// result waits until the member has exited, and returns its error.
func (p *process) result(t *testing.T) error {
	t.Helper()
	select {
	case err := <-p.done:
		p.done <- err
		return err
	case <-time.After(time.Minute):
		t.Fatal("the member did not exit")
		return nil
	}
}

// start starts a member with these flags, and stops it at the end of the test.
func start(t *testing.T, resolver *net.Resolver, args ...string) *process {
	t.Helper()
	return startWith(t, resolver, func(*options.CompletedConfig) {}, args...)
}

// startWith is like start, but lets change modify the configuration.
func startWith(t *testing.T, resolver *net.Resolver, change func(*options.CompletedConfig), args ...string) *process {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	p := &process{done: make(chan error, 1), cancel: cancel}
	run := func(ctx context.Context, cfg *options.CompletedConfig) error {
		change(cfg)
		r := runner{logClock: stoppedClock(), open: open, clock: clock.Real{}, stdout: io.Discard, stderr: &p.log, resolver: resolver}
		return r.run(ctx, cfg)
	}
	go func() { p.done <- cli.Execute(ctx, run, args, nil, io.Discard, io.Discard) }()
	t.Cleanup(func() {
		cancel()
		select {
		case err := <-p.done:
			t.Logf("the member has stopped: %v", err)
		case <-time.After(time.Minute):
			t.Error("a member did not stop")
		}
		if t.Failed() {
			t.Log(p.log.String())
		}
	})
	return p
}

// waitReady waits until the member serves clients.
func (p *process) waitReady(t *testing.T) {
	t.Helper()
	deadline := time.After(time.Minute)
	for !strings.Contains(p.log.String(), "ready to serve client requests") {
		select {
		case err := <-p.done:
			p.done <- err
			t.Fatal("the member exited: ", err)
		case <-deadline:
			t.Fatal("the member did not become ready")
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// freeAddresses returns addresses on which nobody listens.
func freeAddresses(t *testing.T, n int) []string {
	t.Helper()
	addresses, err := ports.Free(n)
	require.NoError(t, err)
	return addresses
}

func connect(t *testing.T, config *tls.Config, endpoints ...string) *clientv3.Client {
	t.Helper()
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: config, Logger: zap.NewNop(), DialTimeout: time.Minute})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// requireCluster writes a key at the first endpoint and reads it from every endpoint. It also checks that the members
// have the given names.
func requireCluster(t *testing.T, names []string, endpoints ...string) {
	t.Helper()
	_, err := connect(t, nil, endpoints[0]).Put(t.Context(), "k", "v")
	require.NoError(t, err)
	for _, endpoint := range endpoints {
		client := connect(t, nil, endpoint)
		got, err := client.Get(t.Context(), "k")
		require.NoError(t, err)
		require.Len(t, got.Kvs, 1)
		list, err := client.MemberList(t.Context())
		require.NoError(t, err)
		var have []string
		for _, m := range list.Members {
			have = append(have, m.Name)
		}
		slices.Sort(have)
		require.Equal(t, names, have)
	}
}

// A member compares its data with the other members before it becomes ready.
func TestInitialCorruptCheck(t *testing.T) {
	at := freeAddresses(t, 2)
	args := []string{
		"--feature-gates=InitialCorruptCheck=true", "--data-dir=" + t.TempDir(), "--listen-client-urls=http://" + at[0], "--advertise-client-urls=http://" + at[0],
		"--listen-peer-urls=http://" + at[1], "--initial-advertise-peer-urls=http://" + at[1],
	}
	t.Run("ready", func(t *testing.T) {
		p := start(t, nil, args...)
		p.waitReady(t)
		before, _, _ := strings.Cut(p.log.String(), "ready to serve client requests")
		require.Contains(t, before, "compared this member's data")

		// Leases do not expire during the corruption check. Verify that they expire again after the check.
		client := connect(t, nil, "http://"+at[0])
		lease, err := client.Grant(t.Context(), 1)
		require.NoError(t, err)
		require.Eventually(t, func() bool {
			left, err := client.TimeToLive(t.Context(), lease.ID)
			return err == nil && left.TTL < 0
		}, time.Minute, 50*time.Millisecond)
	})
	// For a large store, the comparison with the other members is slow. If the member is stopped during the
	// comparison, it must not report a failure.
	t.Run("stopped", func(t *testing.T) {
		stopped := errors.New("stopped")
		run := func(ctx context.Context, cfg *options.CompletedConfig) error {
			r := runner{logClock: stoppedClock(), clock: clock.Real{}, stdout: io.Discard, stderr: io.Discard, open: func(ctx context.Context, env *Env) (server, error) {
				s, err := open(ctx, env)
				require.NoError(t, err)
				j := s.(*memberServer)
				<-j.member.Ready()
				j.cancel()
				require.NoError(t, j.checkInitialCorruption())
				return nil, errors.Join(stopped, j.Stop(ctx))
			}}
			return r.run(ctx, cfg)
		}
		require.ErrorIs(t, cli.Execute(t.Context(), run, args, nil, io.Discard, io.Discard), stopped)
	})
}

// A member is told to discard its data only if a majority contradicts it.
func TestCorruptionError(t *testing.T) {
	outvoted := member.Comparison{Compared: []uint64{1, 2, 3}, Different: []uint64{1}}
	require.ErrorContains(t, corruptionError(outvoted, 1), "remove the member")
	require.NoError(t, corruptionError(outvoted, 2))
	tie := member.Comparison{Compared: []uint64{1, 2}, Different: []uint64{1, 2}}
	require.ErrorContains(t, corruptionError(tie, 1), "do not delete")
}

// One address serves gRPC and HTTP clients, both with and without TLS.
func TestPlainTextAndTLSOnOneAddress(t *testing.T) {
	certs := &pki{dir: t.TempDir()}
	pair := certs.issue(t, "server")
	at := freeAddresses(t, 2)
	start(t, nil, "--data-dir="+t.TempDir(), "--cert-file="+certs.path("server.crt"), "--key-file="+certs.path("server.key"),
		"--listen-client-urls=http://"+at[0]+",https://"+at[0], "--advertise-client-urls=http://"+at[0]+",https://"+at[0],
		"--listen-peer-urls=http://"+at[1], "--initial-advertise-peer-urls=http://"+at[1]).waitReady(t)
	config := &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{pair}}
	for _, url := range []string{"http://" + at[0], "https://" + at[0]} {
		client := connect(t, config, url)
		_, err := client.Put(t.Context(), url, "v")
		require.NoError(t, err)
		answer, err := (&http.Client{Transport: &http.Transport{TLSClientConfig: config}}).Get(url + "/health")
		require.NoError(t, err)
		require.Equal(t, http.StatusOK, answer.StatusCode)
		require.NoError(t, answer.Body.Close())
	}
}

// Automatic compaction pauses during a CORRUPT alarm.
func TestNoAutoCompactionWhenCorrupt(t *testing.T) {
	p, addr := startSingle(t, "--auto-compaction-retention=1s")
	client := connect(t, nil, addr)
	alarm := func(action pb.AlarmRequest_AlarmAction) {
		_, err := pb.NewMaintenanceClient(client.ActiveConnection()).Alarm(t.Context(),
			&pb.AlarmRequest{Action: action, MemberID: 7, Alarm: pb.AlarmType_CORRUPT})
		require.NoError(t, err)
	}
	wasRefused := func() bool { return strings.Contains(p.log.String(), "a CORRUPT alarm is active") }
	// On a slow machine the compaction may precede the alarm. Then try again with a new revision.
	for try := 0; !wasRefused(); try++ {
		require.Less(t, try, 10, "every compaction has succeeded")
		put, err := client.Put(t.Context(), "k", "v")
		require.NoError(t, err)
		isCompacted := func() bool {
			_, err := client.Get(t.Context(), "k", clientv3.WithRev(put.Header.Revision-1))
			return errors.Is(err, rpctypes.ErrCompacted)
		}
		alarm(pb.AlarmRequest_ACTIVATE)
		require.Eventually(t, func() bool { return wasRefused() || isCompacted() }, time.Minute, 10*time.Millisecond)
		alarm(pb.AlarmRequest_DEACTIVATE)
		require.Eventually(t, isCompacted, time.Minute, 10*time.Millisecond)
	}
}

// Members can communicate over Unix sockets.
func TestUnixPeers(t *testing.T) {
	t.Chdir(t.TempDir()) // The first two sockets below are created in the working directory.
	clients := freeAddresses(t, 3)
	peers := []string{"unix://localhost:1", "unix://localhost:2", "unix://" + filepath.Join(t.TempDir(), "3")}
	var cluster []string
	for i, peer := range peers {
		cluster = append(cluster, fmt.Sprintf("m%d=%s", i+1, peer))
	}
	var members []*process
	for i, peer := range peers {
		members = append(members, start(t, nil, fmt.Sprintf("--name=m%d", i+1), "--data-dir="+t.TempDir(),
			"--listen-client-urls=http://"+clients[i], "--advertise-client-urls=http://"+clients[i],
			"--listen-peer-urls="+peer, "--initial-advertise-peer-urls="+peer, "--initial-cluster="+strings.Join(cluster, ",")))
	}
	for _, m := range members {
		m.waitReady(t)
	}
	requireCluster(t, []string{"m1", "m2", "m3"}, clients...)
}

// Three members find each other, given only a DNS domain. If they use TLS without a CA file, their peer
// certificate must be issued for that domain, not for their host names.
func TestDiscoveryInDNS(t *testing.T) {
	certs := systemCertificate(t)
	for _, c := range []struct {
		scheme, service string
		args            []string
	}{
		{"http", "_etcd-server-east._tcp.example.test.", nil},
		{"https", "_etcd-server-ssl-east._tcp.example.test.", []string{"--peer-cert-file=" + certs.path("domain.crt"), "--peer-key-file=" + certs.path("domain.key")}},
	} {
		t.Run(c.scheme, func(t *testing.T) {
			clients := freeAddresses(t, 3)
			peers := freeAddresses(t, 3)
			resolver := serveDNS(t, c.service, peers, dnsmessage.RCodeNameError)
			var members []*process
			for i := range clients {
				members = append(members, start(t, resolver, append(c.args, fmt.Sprintf("--name=m%d", i+1), "--data-dir="+t.TempDir(),
					"--discovery-srv=example.test", "--discovery-srv-name=east", "--initial-cluster-token=t",
					"--listen-client-urls=http://"+clients[i], "--advertise-client-urls=http://"+clients[i],
					"--listen-peer-urls="+c.scheme+"://"+peers[i], "--initial-advertise-peer-urls="+c.scheme+"://"+peers[i])...))
			}
			for _, m := range members {
				m.waitReady(t)
			}
			requireCluster(t, []string{"m1", "m2", "m3"}, clients...)
		})
	}
}

// A new member refuses to start if a DNS lookup fails, or if the SRV records list the member twice.
func TestDiscoveryInDNSRefused(t *testing.T) {
	const service = "_etcd-server._tcp.example.test."
	at := freeAddresses(t, 3)
	run := func(resolver *net.Resolver, peerURLs string) error {
		return start(t, resolver, "--data-dir="+t.TempDir(), "--discovery-srv=example.test",
			"--listen-client-urls=http://"+at[0], "--advertise-client-urls=http://"+at[0],
			"--listen-peer-urls="+peerURLs, "--initial-advertise-peer-urls="+peerURLs).result(t)
	}
	require.ErrorContains(t, run(serveDNS(t, service, at[1:2], dnsmessage.RCodeServerFailure), "http://"+at[1]), "server misbehaving")
	require.ErrorContains(t, run(serveDNS(t, service, at[1:], dnsmessage.RCodeNameError), "http://"+at[1]+",http://"+at[2]), "lists this member twice")
}

// domainCert caches the certificate and key for systemCertificate, because x509.SetFallbackRoots may be called only
// once.
var domainCert struct {
	sync.Once
	cert, key []byte
}

// systemCertificate writes domain.crt and domain.key for example.test to a new directory.
// This process trusts the certificate as a system root.
func systemCertificate(t *testing.T) *pki {
	t.Helper()
	certs := &pki{dir: t.TempDir()}
	domainCert.Do(func() {
		t.Setenv("GODEBUG", "x509usefallbackroots=1")
		x509.SetFallbackRoots(certPool(certs.issue(t, "domain", "example.test")))
		var err, other error
		domainCert.cert, err = os.ReadFile(certs.path("domain.crt"))
		domainCert.key, other = os.ReadFile(certs.path("domain.key"))
		require.NoError(t, errors.Join(err, other))
	})
	require.NoError(t, os.WriteFile(certs.path("domain.crt"), domainCert.cert, 0o600))
	require.NoError(t, os.WriteFile(certs.path("domain.key"), domainCert.key, 0o600))
	return certs
}

// serveDNS starts a DNS server with SRV records for the given service. There is one record for each address, with that
// address's port on localhost. All other queries get defaultRCode.
func serveDNS(t *testing.T, service string, addresses []string, defaultRCode dnsmessage.RCode) *net.Resolver {
	t.Helper()
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	go func() {
		for buf := make([]byte, 512); ; {
			n, from, err := conn.ReadFrom(buf)
			if err != nil {
				return
			}
			var m dnsmessage.Message
			if m.Unpack(buf[:n]) != nil || len(m.Questions) != 1 {
				continue
			}
			q := m.Questions[0]
			answer := dnsmessage.Message{Header: dnsmessage.Header{ID: m.ID, Response: true, Authoritative: true}, Questions: m.Questions}
			if q.Type == dnsmessage.TypeSRV && q.Name.String() == service {
				for _, address := range addresses {
					_, port, _ := net.SplitHostPort(address)
					var number uint16
					_, _ = fmt.Sscan(port, &number)
					answer.Answers = append(answer.Answers, dnsmessage.Resource{
						Header: dnsmessage.ResourceHeader{Name: q.Name, Type: q.Type, Class: q.Class, TTL: 1},
						Body:   &dnsmessage.SRVResource{Port: number, Target: dnsmessage.MustNewName("localhost.")},
					})
				}
			} else {
				answer.RCode = defaultRCode
			}
			packed, err := answer.Pack()
			if err == nil {
				_, _ = conn.WriteTo(packed, from)
			}
		}
	}()
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "udp", conn.LocalAddr().String())
	}}
}

// Three members find each other through a separate cluster that acts as the discovery service. A fourth member is
// refused, and so are members that share a name.
func TestDiscoveryService(t *testing.T) {
	_, addr := startSingle(t)
	for token, size := range map[string]string{"new": "3", "unnamed": "2"} {
		_, err := connect(t, nil, addr).Put(t.Context(), "/_etcd/registry/"+token+"/_config/size", size)
		require.NoError(t, err)
	}

	clients := freeAddresses(t, 6)
	peers := freeAddresses(t, 6)
	member := func(i int, name, token string) *process {
		return start(t, nil, "--name="+name, "--data-dir="+t.TempDir(),
			"--discovery-endpoints=http://"+addr, "--discovery-token="+token,
			"--listen-client-urls=http://"+clients[i], "--advertise-client-urls=http://"+clients[i],
			"--listen-peer-urls=http://"+peers[i], "--initial-advertise-peer-urls=http://"+peers[i])
	}
	members := []*process{member(0, "m1", "new"), member(1, "m2", "new"), member(2, "m3", "new")}
	for _, m := range members {
		m.waitReady(t)
	}
	requireCluster(t, []string{"m1", "m2", "m3"}, clients[:3]...)

	require.ErrorContains(t, member(3, "m4", "new").result(t), "the cluster already has its 3 members")

	for _, m := range []*process{member(4, "default", "unnamed"), member(5, "default", "unnamed")} {
		require.ErrorContains(t, m.result(t), `several members have registered as "default"`)
	}
}
