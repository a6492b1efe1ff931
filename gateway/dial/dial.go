package dial

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/pkg/lookup"
)

// Config holds the endpoints and credentials of a command.
type Config struct {
	// Endpoints are URLs or addresses of members. The first endpoint that answers is used.
	Endpoints []string
	// TLS is used for https URLs and for bare addresses. If it is nil, https URLs use the system's CAs, and bare
	// addresses use plain text.
	TLS *tls.Config
	// User is empty for anonymous access.
	User, Password string
	// DialTimeout is how long one endpoint may take to answer, besides the time for looking up its name.
	DialTimeout time.Duration
	// TimeoutCoversLookup makes the lookup count towards DialTimeout. Otherwise slow name servers get up to a minute more.
	TimeoutCoversLookup bool
	// AllowNoQuorum lets [First] fall back to a member without a quorum. It has no effect if User is set, because a
	// login needs a quorum.
	AllowNoQuorum bool
}

// The keepalive settings are those of etcd's clients. Keepalive pings detect a server that has vanished.
const (
	keepaliveTime    = 30 * time.Second
	keepaliveTimeout = 20 * time.Second
)

// First returns the first connection for which onConnect succeeds. It tries the endpoints in order. All calls on the
// connection carry the user's token; see [Login].
func First(ctx context.Context, cfg Config, onConnect func(ctx context.Context, conn *grpc.ClientConn) error) (*grpc.ClientConn, error) {
	return firstWith(ctx, cfg, lookup.New(lookup.Config{}), onConnect)
}

func firstWith(
	ctx context.Context, cfg Config, names *lookup.Resolver, onConnect func(context.Context, *grpc.ClientConn) error,
) (*grpc.ClientConn, error) {
	conn, learners, err := first(ctx, cfg, names, logIn, onConnect)
	if !cannotServe(err) || ctx.Err() != nil {
		return conn, err
	}
	if cfg.AllowNoQuorum && cfg.User == "" {
		cfg.Endpoints = slices.DeleteFunc(slices.Clone(cfg.Endpoints), func(e string) bool { return slices.Contains(learners, e) })
		if conn, _, failed := first(ctx, cfg, names, ping, onConnect); failed == nil {
			return conn, nil
		}
	}
	// A learner is the last resort. It serves only a few calls, such as a full backup. It refuses logins.
	cfg.Endpoints = learners
	cfg.User = ""
	if len(learners) > 0 {
		conn, _, failed := first(ctx, cfg, names, ping, onConnect)
		if failed == nil {
			return conn, nil
		}
		if !IsLearner(failed) {
			return nil, errors.Join(failed, err) // Report the errors of both the learners and the voters.
		}
	}
	return nil, err
}

func isUnreachable(err error) bool {
	c := status.Code(err)
	return c == codes.Unavailable || c == codes.DeadlineExceeded
}

// IsLearner reports whether err is a learner's refusal of a call.
func IsLearner(err error) bool { return errors.Is(err, rpctypes.ErrGRPCNotSupportedForLearner) }

// cannotServe reports whether err concerns only one endpoint, so that another endpoint may succeed.
func cannotServe(err error) bool { return isUnreachable(err) || IsLearner(err) || isCorrupt(err) }

func isCorrupt(err error) bool { return errors.Is(err, rpctypes.ErrGRPCCorrupt) }

// CheckNotCorrupt returns an error if the member refuses reads because of a CORRUPT alarm. To make [First] skip corrupt
// members, return this error from the callback that you give to First.
func CheckNotCorrupt(ctx context.Context, cfg Config, conn *grpc.ClientConn) error {
	ctx, cancel := context.WithTimeout(ctx, cfg.DialTimeout)
	defer cancel()
	// Send a Range request without a key. A corrupt member answers with its alarm, and a healthy member rejects the
	// request as invalid. Neither answer requires any permission.
	if _, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Serializable: true}); isCorrupt(err) {
		return err
	}
	return nil
}

// first returns a connection to the first endpoint for which greetFn and onConnect succeed. It also returns the
// endpoints that turned out to be learners.
func first(
	ctx context.Context, cfg Config, names *lookup.Resolver,
	greetFn func(context.Context, *Login, *grpc.ClientConn) error,
	onConnect func(context.Context, *grpc.ClientConn) error,
) (_ *grpc.ClientConn, learners []string, _ error) {
	var errs []error
	var lookupTime time.Duration
	if !cfg.TimeoutCoversLookup {
		// Slow name servers may extend the timeouts, but one dead name must not keep the other endpoints waiting.
		lookupTime = names.Measure(ctx, cfg.Endpoints...)
	}
	for _, endpoint := range cfg.Endpoints {
		lookupFailure := names.Begin(endpoint)
		login := &Login{User: cfg.User, Password: cfg.Password}
		conn, err := connect(cfg, endpoint, login.Options()...)
		if err != nil {
			return nil, learners, err
		}
		greetCtx, cancel := context.WithTimeout(ctx, cfg.DialTimeout+lookupTime)
		err = greetFn(greetCtx, login, conn)
		cancel()
		if cause := lookupFailure(); cause != nil && status.Code(err) == codes.DeadlineExceeded {
			err = status.Errorf(codes.DeadlineExceeded, "the DNS lookup has failed: %v; check the name servers in /etc/resolv.conf, "+
				"raise --dial-timeout, or give an IP address", cause)
		}
		if err == nil {
			err = onConnect(ctx, conn)
		}
		if err == nil {
			return conn, learners, nil
		}
		_ = conn.Close()
		err = fmt.Errorf("%s: %w", endpoint, err)
		// Give up if the other endpoints would fail in the same way, for example on a bad password.
		if !cannotServe(err) || ctx.Err() != nil {
			return nil, learners, err
		}
		if IsLearner(err) {
			learners = append(learners, endpoint)
		}
		errs = append(errs, err)
	}
	if len(errs) == 0 {
		return nil, learners, errors.New("no endpoint specified; set --endpoints")
	}
	return nil, learners, errors.Join(errs...)
}

// connect creates a connection. It interprets the endpoint as etcdctl does.
func connect(cfg Config, endpoint string, opts ...grpc.DialOption) (*grpc.ClientConn, error) {
	scheme, address, ok := strings.Cut(endpoint, "://")
	if !ok {
		scheme = ""
		address = endpoint
	}
	scheme = strings.ToLower(scheme)
	creds := insecure.NewCredentials()
	advisor := Advisor{Network: "tcp", Address: strings.Replace(strings.TrimSuffix(address, "/"), "%25", "%", 1)}
	switch {
	case scheme == "https" || scheme == "unixs" || (scheme == "" && cfg.TLS != nil):
		creds = credentials.NewTLS(cfg.TLS)
		advisor.TLS = cmp.Or(cfg.TLS, &tls.Config{})
	case scheme != "" && scheme != "http" && scheme != "unix":
		return nil, fmt.Errorf("endpoint %q has an unsupported scheme; use host:port, or a URL with the scheme http, https, unix or unixs", endpoint)
	case cfg.TLS != nil:
		return nil, fmt.Errorf("endpoint %q does not use TLS, but certificates are given: use https:// or unixs://", endpoint)
	}
	target := "passthrough:///" + strings.TrimSuffix(address, "/")
	if strings.HasPrefix(scheme, "unix") {
		target = "unix:" + address
		advisor.Network = "unix"
	} else if !strings.Contains(target, "%25") {
		target = strings.ReplaceAll(target, "%", "%25") // gRPC parses the target as a URL, so escape any IPv6 zone.
	}
	return grpc.NewClient(target, append(opts, grpc.WithTransportCredentials(creds), advisor.Option(),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: keepaliveTime, Timeout: keepaliveTimeout}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))...) // as in etcd's client
}

// logIn logs in. For anonymous access it only checks that the member can serve.
func logIn(ctx context.Context, login *Login, conn *grpc.ClientConn) error {
	if login.User != "" {
		return login.Authenticate(ctx, conn)
	}
	// NB: AuthStatus would crash the old members of an etcd that is being upgraded from 3.4.
	if _, err := pb.NewAuthClient(conn).UserGet(ctx, &pb.AuthUserGetRequest{Name: "root"}); cannotServe(err) {
		return err
	}
	return nil // Any other result, error or not, shows that the server is up.
}

// ping checks that the member answers. It needs no quorum.
func ping(ctx context.Context, _ *Login, conn *grpc.ClientConn) error {
	if _, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}); isUnreachable(err) {
		return err
	}
	return nil
}
