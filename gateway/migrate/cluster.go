package migrate

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/auth"
)

// Endpoint holds the addresses of a cluster and the credentials for it.
type Endpoint struct {
	// URLs are the members' client URLs. Successive attempts rotate through them.
	URLs []string
	// TLS is used for https URLs.
	TLS *tls.Config
	// LoadTLS, if set, replaces TLS. It is called for each connection, so that renewed certificates are used.
	LoadTLS func() (*tls.Config, error)
	// User and Password are the login credentials. If User is empty, no login is attempted.
	User, Password string
	// LoginHint, if set, is added to the error for a wrong password.
	LoginHint string
	// FlagPrefix begins the names of the TLS flags that errors mention, such as "from-".
	FlagPrefix string
	// DialTimeout, if set, limits each attempt to connect.
	DialTimeout time.Duration

	// dial, if set, opens the connections in place of the network.
	dial func(context.Context) (net.Conn, error)
	// spare holds the logins to try if the cluster refuses User.
	spare []Endpoint
}

// only returns the endpoint with one URL.
func (e Endpoint) only(url string) Endpoint {
	e.URLs = []string{url}
	return e
}

// isOwn reports whether e is the member in whose process the migration runs.
func (e Endpoint) isOwn() bool { return e.dial != nil }

// tlsConfig returns the configuration for a new connection.
func (e Endpoint) tlsConfig() (*tls.Config, error) {
	if e.LoadTLS == nil {
		return e.TLS, nil
	}
	config, err := e.LoadTLS()
	if err != nil {
		return nil, transientError(err.Error()) // A renewal replaces one file after the other.
	}
	return config, nil
}

func parseURL(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
		return nil, fmt.Errorf("endpoint %q is not an http:// or https:// URL", text)
	}
	return u, nil
}

func isLocal(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }

// cluster is a connection to a member of the source or of the destination.
type cluster struct {
	conn        *grpc.ClientConn
	kv          pb.KVClient
	watch       pb.WatchClient
	lease       pb.LeaseClient
	maintenance pb.MaintenanceClient
	auth        pb.AuthClient
	migration   migrationpb.MigrationClient
	// runsPebbledash is true if the cluster runs Pebbledash, and false if it runs etcd. Unlike etcd, Pebbledash may
	// skip revision numbers.
	runsPebbledash bool
	// age is known only of the source.
	age age
}

var errNoEndpoint = errors.New("no endpoint specified")

// connect connects to one of e's URLs and logs in. The attempt number selects the URL, so that each retry goes to the
// next member.
func connect(ctx context.Context, e Endpoint, attempt int, options ...grpc.DialOption) (*cluster, error) {
	c, err := logIn(ctx, e, attempt, options)
	for _, spare := range e.spare {
		if !isRefusal(err) && !isEtcdError(err, auth.ErrUnconfirmed) {
			break
		}
		e.User = spare.User
		e.Password = spare.Password
		c, err = logIn(ctx, e, attempt, options)
	}
	return c, err
}

func logIn(ctx context.Context, e Endpoint, attempt int, options []grpc.DialOption) (*cluster, error) {
	if len(e.URLs) == 0 {
		return nil, errNoEndpoint
	}
	u, err := parseURL(e.URLs[attempt%len(e.URLs)])
	if err != nil {
		return nil, err
	}
	transport := insecure.NewCredentials()
	advisor := dial.Advisor{Network: "tcp", Address: u.Host, FlagPrefix: e.FlagPrefix}
	if u.Scheme == "https" {
		config, err := e.tlsConfig()
		if err != nil {
			return nil, err
		}
		transport = credentials.NewTLS(config)
		advisor.TLS = cmp.Or(config, &tls.Config{})
	}
	login := &dial.Login{User: e.User, Password: e.Password}
	options = append(options, login.Options()...)
	options = append(options,
		grpc.WithTransportCredentials(transport),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)),
		grpc.WithChainUnaryInterceptor(retryOnTimeout),
		grpc.WithDisableServiceConfig(), // It would cost a second lookup.
		// Send keepalives, because a host that loses power does not close its connections.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 10 * time.Second}),
	)
	if attempt < len(e.URLs)-1 || e.DialTimeout > 0 {
		timeout := cmp.Or(e.DialTimeout, connectTimeout)
		options = append(options, grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: timeout}))
	}
	target := strings.ReplaceAll(u.Host, "%", "%25") // gRPC parses the target as a URL, so escape any IPv6 zone.
	if e.dial != nil {
		target = "passthrough:///" + target
		options = append(options, grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return e.dial(ctx) }))
	} else {
		options = append(options, advisor.Option())
	}
	conn, err := grpc.NewClient(target, options...)
	if err != nil {
		return nil, err
	}
	if err := login.Authenticate(ctx, conn); err != nil {
		_ = conn.Close()
		if e.LoginHint != "" && errors.Is(err, rpctypes.ErrGRPCAuthFailed) {
			err = fmt.Errorf("%w; %s", err, e.LoginHint)
		}
		return nil, fmt.Errorf("%s: %w", u.Host, err)
	}
	return newCluster(conn), nil
}

const (
	// connectTimeout is the connect timeout while other URLs remain to be tried. It is short because [Finish] connects
	// while the cluster's clients are stopped, so any delay adds to the downtime.
	connectTimeout = 5 * time.Second
	// maxTimeouts is how many times a call may time out before the migration attempt fails.
	maxTimeouts = 6
	// responseTimeout is how long a member may take to answer. It catches hung disks, which keepalives miss.
	responseTimeout = 2 * time.Minute
	// scanTimeout replaces responseTimeout for hash and snapshot requests, because the member reads its whole store
	// before it answers them.
	scanTimeout = 30 * time.Minute
)

// errStreamTimeout means that a member's stream has timed out. It is transient, so the migration tries again.
var errStreamTimeout = status.Error(codes.DeadlineExceeded, "the member has stopped answering")

// retryOnTimeout is an interceptor that retries a call if it times out at a busy member. One deadline covers all tries.
// All calls of a migration are safe to repeat.
func retryOnTimeout(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, call grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	limit := responseTimeout
	if method == pb.Maintenance_HashKV_FullMethodName || method == pb.Maintenance_Hash_FullMethodName {
		limit = scanTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	// Repeating a call is cheaper than restarting the migration attempt, which may need a new snapshot.
	for n := 1; ; n++ {
		err := restoreCode(call(ctx, method, req, reply, conn, opts...))
		if n == maxTimeouts || !strings.HasPrefix(status.Convert(err).Message(), rpctypes.ErrorDesc(rpctypes.ErrGRPCTimeout)) {
			return err
		}
	}
}

// restoreCode restores the original gRPC code of an etcd error. etcd's grpc-proxy replaces that code with
// Unknown.
func restoreCode(err error) error {
	if status.Code(err) != codes.Unknown {
		return err
	}
	if etcdErr, ok := errors.AsType[rpctypes.EtcdError](rpctypes.Error(err)); ok {
		return status.Error(etcdErr.Code(), etcdErr.Error())
	}
	return err
}

func newCluster(conn *grpc.ClientConn) *cluster {
	return &cluster{
		conn: conn, kv: pb.NewKVClient(conn), watch: pb.NewWatchClient(conn), lease: pb.NewLeaseClient(conn),
		maintenance: pb.NewMaintenanceClient(conn), auth: pb.NewAuthClient(conn), migration: migrationpb.NewMigrationClient(conn),
	}
}

func (c *cluster) close() { _ = c.conn.Close() }

// head returns the cluster's current response header.
func (c *cluster) head(ctx context.Context) (*pb.ResponseHeader, error) {
	r, err := c.kv.Range(ctx, &pb.RangeRequest{Key: []byte{0}, CountOnly: true})
	return r.GetHeader(), err
}

func (c *cluster) status(ctx context.Context) (*pb.StatusResponse, error) {
	return c.maintenance.Status(ctx, &pb.StatusRequest{})
}

// clientURLs returns the URLs that the voting members advertise.
func (c *cluster) clientURLs(ctx context.Context) (urls []string, err error) {
	list, err := pb.NewClusterClient(c.conn).MemberList(ctx, &pb.MemberListRequest{})
	for _, member := range list.GetMembers() {
		if !member.IsLearner {
			urls = append(urls, member.ClientURLs...)
		}
	}
	return urls, err
}

// findProduct sets c.runsPebbledash. It calls the Migration service to find out, which also tells the member's process.
func (c *cluster) findProduct(ctx context.Context) (processID uint64, err error) {
	st, err := c.migration.Status(ctx, &migrationpb.StatusRequest{})
	if status.Code(err) == codes.Unimplemented {
		return 0, nil
	}
	c.runsPebbledash = true
	return st.GetProcessId(), err
}

// leases returns the ids of all leases.
func (c *cluster) leases(ctx context.Context) (map[int64]bool, error) {
	r, err := c.lease.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	ids := map[int64]bool{}
	for _, l := range r.GetLeases() {
		ids[l.ID] = true
	}
	return ids, err
}

// timeToLive returns the TTL information of a lease, or nil if the lease has expired or was revoked.
func (c *cluster) timeToLive(ctx context.Context, id int64) (*pb.LeaseTimeToLiveResponse, error) {
	r, err := c.lease.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id})
	if status.Code(err) == codes.NotFound || (err == nil && r.TTL < 0) {
		r = nil
		err = nil
	}
	return r, err
}

// ttl returns the granted TTL of a lease, or 0 if the lease does not exist.
func (c *cluster) ttl(ctx context.Context, id int64) (int64, error) {
	r, err := c.timeToLive(ctx, id)
	return r.GetGrantedTTL(), err
}

// maxLeaseLookups limits the number of concurrent calls in [cluster.ttls].
const maxLeaseLookups = 64

// ttls returns the result of [cluster.ttl] for each lease. Each lease needs its own RPC, so the RPCs run concurrently.
// After an error, the TTLs that are unknown are 0.
func (c *cluster) ttls(ctx context.Context, ids []int64) ([]int64, error) {
	ttls := make([]int64, len(ids))
	lookups, ctx := errgroup.WithContext(ctx)
	for first := range min(maxLeaseLookups, len(ids)) {
		lookups.Go(func() (err error) {
			for i := first; i < len(ids) && err == nil; i += maxLeaseLookups {
				ttls[i], err = c.ttl(ctx, ids[i])
			}
			return err
		})
	}
	return ttls, lookups.Wait()
}

// openWatch asks for a watch, and does not wait for the answer.
func (c *cluster) openWatch(ctx context.Context, r *pb.WatchCreateRequest, options ...grpc.CallOption) (pb.Watch_WatchClient, error) {
	w, err := c.watch.Watch(ctx, options...)
	if err != nil {
		return nil, err
	}
	return w, w.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}})
}

// watchAll watches all keys with the options of r. It returns once the watch is created.
func (c *cluster) watchAll(ctx context.Context, r *pb.WatchCreateRequest, options ...grpc.CallOption) (pb.Watch_WatchClient, error) {
	r.Key = []byte{0}
	r.RangeEnd = []byte{0}
	w, err := c.openWatch(ctx, r, options...)
	if err != nil {
		return nil, err
	}
	created, err := w.Recv()
	if err != nil {
		return nil, err
	}
	return w, watchError(created)
}

// compacted returns 0 if the given revision is readable. Otherwise it returns the cluster's compacted revision.
func (c *cluster) compacted(ctx context.Context, revision int64) (int64, error) {
	// Only a watch reports the compacted revision. Try a cheap read first, to see whether a watch is needed.
	revision = max(revision, 1)
	_, err := c.kv.Range(ctx, &pb.RangeRequest{Key: []byte{0}, Revision: revision, CountOnly: true})
	if !isCompacted(err) {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	w, err := c.openWatch(ctx, &pb.WatchCreateRequest{Key: []byte{0}, StartRevision: revision})
	for err == nil {
		var r *pb.WatchResponse
		if r, err = w.Recv(); r.GetCompactRevision() > 0 {
			return r.CompactRevision, nil
		}
		err = cmp.Or(err, watchError(r))
	}
	return 0, err
}

func isCompacted(err error) bool { return isEtcdError(err, rpctypes.ErrGRPCCompacted) }

// isEtcdError reports whether err wraps one of the given errors of a cluster. It compares only the texts, without their
// prefixes, because proxies and the Maintenance service of etcd 3.5 change the code and the prefix.
func isEtcdError(err error, kinds ...error) bool {
	text := func(err error) string {
		_, rest, _ := strings.Cut(status.Convert(err).Message(), ": ")
		return rest
	}
	got, ok := errors.AsType[statusError](err)
	return ok && slices.ContainsFunc(kinds, func(kind error) bool { return text(kind) == text(got) })
}

// A statusError is an error of a gRPC call.
type statusError interface {
	error
	GRPCStatus() *status.Status
}

// The number of keys that one request lists at the destination, without and with their values.
const (
	keysPerPage   = 1000
	valuesPerPage = 100
)

// keys lists all keys of the cluster, each with its current version. The checksums are 0 unless withValues is set.
func (c *cluster) keys(ctx context.Context, withValues bool) (map[string]keyVersion, error) {
	request := &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, KeysOnly: true, Limit: keysPerPage}
	if withValues {
		request.KeysOnly = false
		request.Limit = valuesPerPage
	}
	keys := map[string]keyVersion{}
	return keys, c.eachPage(ctx, request, func(page *pb.RangeResponse) error {
		for _, kv := range page.Kvs {
			keys[string(kv.Key)] = versionOf(kv.ModRevision, kv.Value)
		}
		return nil
	})
}

// eachPage reads a range in pages, each at the cluster's latest revision. It changes the request.
func (c *cluster) eachPage(ctx context.Context, request *pb.RangeRequest, fn func(*pb.RangeResponse) error) error {
	for {
		r, err := c.kv.Range(ctx, request)
		if err == nil {
			err = fn(r)
		}
		if err != nil || !r.More || len(r.Kvs) == 0 {
			return err
		}
		request.Key = keyAfter(r.Kvs[len(r.Kvs)-1].Key)
	}
}

func keyAfter(key []byte) []byte { return slices.Concat(key, []byte{0}) }

// count returns the number of keys in a range.
func (c *cluster) count(ctx context.Context, key, end []byte) (int64, error) {
	r, err := c.kv.Range(ctx, &pb.RangeRequest{Key: key, RangeEnd: end, CountOnly: true})
	return r.GetCount(), err
}
