package mirror

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// sourceConfig describes a source. Its zero value is one etcd that anybody can use.
type sourceConfig struct {
	isPebbledash, hasThreeMembers, hasTLS bool
	// hasAuth enables authentication. The user root has a password, and is also the common name of the test's certificate.
	hasAuth bool
	// hasProxy puts etcd's grpc-proxy between the mirror and an etcd of one member, without TLS.
	hasProxy bool
	// sharedAuthority, if set, is that of another source.
	sharedAuthority *certs.Authority
	// args has further flags of the members.
	args []string
}

// A source is the cluster that is mirrored.
type source struct {
	sourceConfig
	t       *testing.T
	program string
	// token is the members' --initial-cluster-token.
	token        string
	rootPassword string
	members      server.Cluster
	links        map[*server.Server]*link
	// authority has signed the certificates of the members and their clients. It is nil without TLS.
	authority *certs.Authority
	tls       *tls.Config
	client    *clientv3.Client
	// proxy is nil unless hasProxy is set.
	proxy *os.Process
	// served counts the calls that members have received, by method. A process is added when it is killed.
	served map[string]int

	// mu guards sent.
	mu sync.Mutex
	// sent counts the test's own calls, by method.
	sent map[string]int
}

func startSource(t *testing.T, cfg sourceConfig) *source {
	t.Helper()
	s := &source{
		sourceConfig: cfg, t: t, program: target.Path, token: "etcd-cluster", rootPassword: password,
		links: map[*server.Server]*link{}, served: map[string]int{}, sent: map[string]int{},
	}
	if !s.isPebbledash {
		s.program = etcdProgram(t, "etcd")
	}
	if s.sharedAuthority != nil {
		s.useAuthority(s.sharedAuthority)
	} else if s.hasTLS {
		s.issueCertificates(t.TempDir())
	}
	s.members = server.Cluster{s.newMember()}
	if s.hasThreeMembers {
		s.members = append(s.members, s.newMember(), s.newMember())
	}
	s.members.SetInitialCluster()
	s.start(s.members...)
	s.setUp()
	return s
}

// issueCertificates writes a new authority and its certificates. They replace those in the folder.
func (s *source) issueCertificates(folder string) {
	a, err := certs.New(folder, "source")
	require.NoError(s.t, err)
	require.NoError(s.t, a.Issue("server", "server", "127.0.0.1"))
	require.NoError(s.t, a.Issue("client", "root"))
	s.useAuthority(a)
}

func (s *source) useAuthority(a *certs.Authority) {
	var err error
	s.authority = a
	s.tls, err = a.Client("root")
	require.NoError(s.t, err)
}

// etcdProgram returns the path of etcd or etcdutl. PEBBLEDASH_OLDER_ETCD names a folder with those of another version.
func etcdProgram(t *testing.T, name string) string {
	t.Helper()
	if dir := os.Getenv("PEBBLEDASH_OLDER_ETCD"); dir != "" {
		return filepath.Join(dir, name)
	}
	return server.Peer(t, name).Path
}

// startProxy returns the URL of a grpc-proxy in front of a member. It outlives the member's processes.
func (s *source) startProxy(memberURL string) string {
	url := freeURL(s.t, "http")
	dir := s.t.TempDir()
	address := strings.TrimPrefix(url, "http://")
	cmd := exec.Command(s.program, "grpc-proxy", "start", "--endpoints="+memberURL, "--listen-addr="+address, "--advertise-client-url="+address,
		"--data-dir="+dir)
	server.RunProgram(s.t, cmd, filepath.Join(dir, "proxy.log"))
	s.proxy = cmd.Process
	return url
}

func (s *source) newMember() *server.Server {
	scheme := "http"
	args := append([]string{"--bcrypt-cost=4", "--initial-cluster-token=" + s.token}, s.args...)
	if s.hasTLS {
		scheme = "https"
		args = append(args, servingFlags(s.authority)...)
	}
	url := freeURL(s.t, scheme)
	behindLink := url
	if s.hasProxy {
		behindLink = s.startProxy(url)
	}
	l := newLink(s.t, behindLink)
	name := server.MemberName(len(s.links))
	m, err := server.New(server.Config{
		Binary: s.program, Name: name, DataDir: filepath.Join(s.t.TempDir(), name), LogPath: filepath.Join(s.t.TempDir(), name+".log"),
		ClientURL: url, Args: append(args, "--advertise-client-urls="+l.url),
	})
	require.NoError(s.t, err)
	s.t.Cleanup(func() { server.End(s.t, m) })
	s.links[m] = l
	return m
}

// servingFlags make a member demand certificates of the authority.
func servingFlags(a *certs.Authority) []string {
	return []string{
		"--cert-file=" + a.Path("server.crt"), "--key-file=" + a.Path("server.key"), "--trusted-ca-file=" + a.Path("ca.crt"), "--client-cert-auth",
	}
}

// setUp prepares an empty source.
func (s *source) setUp() {
	if !s.hasAuth {
		return
	}
	s.do(func(ctx context.Context) error { return errorOf(s.client.UserAdd(ctx, "root", password)) })
	s.do(func(ctx context.Context) error { return errorOf(s.client.RoleAdd(ctx, "root")) })
	s.do(func(ctx context.Context) error { return errorOf(s.client.UserGrantRole(ctx, "root", "root")) })
	s.do(func(ctx context.Context) error { return errorOf(s.client.AuthEnable(ctx)) })
	s.connect()
}

func errorOf[R any](_ R, err error) error { return err }

// do repeats a request until the source has answered it. A refusal is an answer, because an earlier attempt may have
// had its effect.
func (s *source) do(request func(context.Context) error) {
	s.t.Helper()
	await(s.t, "the source to answer", func(ctx context.Context) error {
		err := request(ctx)
		refusals := []codes.Code{codes.FailedPrecondition, codes.NotFound, codes.OutOfRange}
		if refusal, ok := errors.AsType[rpctypes.EtcdError](err); ok && slices.Contains(refusals, refusal.Code()) {
			return nil
		}
		return err
	})
}

// put returns the revision of the write.
func (s *source) put(key, value string, options ...clientv3.OpOption) (revision int64) {
	s.t.Helper()
	await(s.t, "a put at the source", func(ctx context.Context) error {
		r, err := s.client.Put(ctx, key, value, options...)
		if err == nil {
			revision = r.Header.Revision
		}
		return err
	})
	return revision
}

func (s *source) revision() (revision int64) {
	s.t.Helper()
	await(s.t, "the source's revision", func(ctx context.Context) error {
		r, err := s.client.Get(ctx, "\x00")
		if err == nil {
			revision = r.Header.Revision
		}
		return err
	})
	return revision
}

// grant does nothing if the lease exists.
func (s *source) grant(id clientv3.LeaseID, seconds int64) {
	s.t.Helper()
	s.do(func(ctx context.Context) error {
		_, err := pb.NewLeaseClient(s.client.ActiveConnection()).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: int64(id), TTL: seconds})
		return rpctypes.Error(err)
	})
}

func (s *source) compact(revision int64) {
	s.t.Helper()
	s.do(func(ctx context.Context) error {
		return errorOf(s.client.Compact(ctx, revision, clientv3.WithCompactPhysical()))
	})
}

// connect replaces the client with one for the running members.
func (s *source) connect() {
	if s.client != nil {
		_ = s.client.Close()
	}
	count := func(ctx context.Context, method string, request, reply any, c *grpc.ClientConn, invoke grpc.UnaryInvoker, o ...grpc.CallOption) error {
		s.mu.Lock()
		s.sent[path.Base(method)]++
		s.mu.Unlock()
		return invoke(ctx, method, request, reply, c, o...)
	}
	cfg := clientv3.Config{TLS: s.tls, MaxCallSendMsgSize: 64 << 20, DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(count)}}
	if s.hasAuth && !s.hasTLS {
		cfg.Username = "root"
		cfg.Password = s.rootPassword
	}
	cfg.Endpoints = s.members.Running().Endpoints()
	cfg.Logger = zap.NewNop()
	// The login fails if the leader changes.
	await(s.t, "a client of the source", func(context.Context) (err error) {
		s.client, err = clientv3.New(cfg)
		return err
	})
	c := s.client
	s.t.Cleanup(func() { _ = c.Close() })
}

func (s *source) start(some ...*server.Server) {
	require.NoError(s.t, server.Cluster(some).Start(s.t.Context()))
	s.connect()
}

func (s *source) kill(some ...*server.Server) {
	for _, m := range some {
		s.countCalls(m)
	}
	require.NoError(s.t, server.Cluster(some).Kill())
	if len(s.members.Running()) > 0 {
		s.connect()
	}
}

var startedCalls = regexp.MustCompile(`(?m)^grpc_server_started_total\{.*grpc_method="(\w+)".*\} (\S+)$`)

func (s *source) countCalls(m *server.Server) {
	page, err := server.Fetch(s.t.Context(), s.tls, m.Endpoint()+"/metrics")
	require.NoError(s.t, err)
	for _, match := range startedCalls.FindAllStringSubmatch(page, -1) {
		n, err := strconv.ParseFloat(match[2], 64)
		require.NoError(s.t, err)
		s.served[match[1]] += int(n)
	}
}

// readingMethods are the methods that a mirror may call.
var readingMethods = []string{
	"Range", "Watch", "LeaseLeases", "LeaseTimeToLive", "Snapshot", "Hash", "HashKV", "Status", "MemberList",
	"Authenticate", "AuthStatus", "UserList", "RoleList", "UserGet", "RoleGet", "Purges",
	"Downgrade", // It only validates.
}

// checkOnlyRead kills the source, and checks that nobody but the test has written to it.
func (s *source) checkOnlyRead() {
	s.kill(s.members.Running()...)
	require.Positive(s.t, s.served["Put"], "the members' metrics do not count calls")
	s.mu.Lock()
	defer s.mu.Unlock()
	for method, n := range s.served {
		if !slices.Contains(readingMethods, method) {
			require.LessOrEqual(s.t, n, s.sent[method], "the mirror has called %s at the source", method)
		}
	}
}

func (s *source) cut(isSilent bool) {
	for _, l := range s.links {
		l.cut(isSilent)
	}
}

func (s *source) heal() {
	for _, l := range s.links {
		l.heal()
	}
}

// connections returns how often the mirror has connected.
func (s *source) connections() (n int) {
	for _, l := range s.links {
		n += l.NumAccepted()
	}
	return n
}

// fromFlags returns the flags with which a command reaches the given members.
func (s *source) fromFlags(some ...*server.Server) []string {
	var urls []string
	for _, m := range some {
		urls = append(urls, s.links[m].url)
	}
	flags := []string{"--from=" + strings.Join(urls, ",")}
	if a := s.authority; a != nil {
		return append(flags, "--from-cacert="+a.Path("ca.crt"), "--from-cert="+a.Path("client.crt"), "--from-key="+a.Path("client.key"))
	}
	if s.hasAuth {
		return append(flags, "--from-user=root:"+password)
	}
	return flags
}

// saveSnapshot returns the path of a new snapshot of the store that c is connected to.
func saveSnapshot(t *testing.T, c *clientv3.Client) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "snapshot.db")
	await(t, "a snapshot", func(ctx context.Context) error {
		r, err := c.SnapshotWithVersion(ctx)
		if err != nil {
			return err
		}
		defer r.Snapshot.Close()
		content, err := io.ReadAll(r.Snapshot)
		if err != nil {
			return err
		}
		return os.WriteFile(file, content, 0o600)
	})
	return file
}
