package statuscmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/memberpb"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
)

const (
	// viewTimeout limits the calls to a connected member. It covers a collection that is under way, and the next one.
	viewTimeout = 15 * time.Second
	// probeTimeout limits a linearizable read, and a request for /readyz.
	probeTimeout = time.Second
	// maxProbeBytes limits the answer of /readyz.
	maxProbeBytes = 16 << 10
)

var (
	errInterrupted = errors.New("interrupted")
	errNoLogin     = errors.New("the member runs, but cannot check a password, because it lacks a quorum or is a learner; " +
		"start the other members, or use a client certificate that names a user")
)

// examine asks the given endpoints, and the other members too if those cannot speak for them. It fails only if asking again
// would not help.
func examine(ctx context.Context, cfg dial.Config) (*checkup.Verdict, error) {
	if len(cfg.Endpoints) == 0 {
		return nil, errors.New("no endpoint specified; set --endpoints")
	}
	answers := askAll(ctx, cfg, cfg.Endpoints)
	best := checkup.BestView(answers)
	if best != nil && (best.IsBasic || !best.Self().IsReady) {
		answers = append(answers, askAll(ctx, cfg, unaskedEndpoints(cfg, best, answers))...)
	}
	if ctx.Err() != nil {
		return nil, errInterrupted
	}
	if i := slices.IndexFunc(answers, func(a checkup.Answer) bool { return !errors.As(a.Err, &silenceError{}) }); best == nil && i >= 0 {
		return nil, fmt.Errorf("%s: %w", answers[i].Endpoint, answers[i].Err)
	}
	return checkup.Conclude(answers), nil
}

// unaskedEndpoints returns the advertised URLs of the members for which the best view cannot speak.
func unaskedEndpoints(cfg dial.Config, best *checkup.Status, answers []checkup.Answer) (all []string) {
	// Never send a password without TLS to an address that the user has not named.
	needsTLS := cfg.User != "" && slices.ContainsFunc(cfg.Endpoints, func(e string) bool { return usesTLS(cfg, e) })
	for _, m := range best.Members {
		wasAsked := slices.ContainsFunc(answers, func(a checkup.Answer) bool {
			return m.IsAt(a.Endpoint) || (a.Status != nil && a.Status.AnsweredBy == m.ID)
		})
		i := slices.IndexFunc(m.ClientURLs, func(u string) bool { return usesTLS(cfg, u) || !needsTLS })
		if m.Absence != "" && !wasAsked && i >= 0 {
			all = append(all, m.ClientURLs[i])
		}
	}
	return all
}

func usesTLS(cfg dial.Config, endpoint string) bool {
	scheme, _, hasScheme := strings.Cut(strings.ToLower(endpoint), "://")
	return scheme == "https" || scheme == "unixs" || (!hasScheme && cfg.TLS != nil)
}

func askAll(ctx context.Context, cfg dial.Config, endpoints []string) []checkup.Answer {
	answers := make([]checkup.Answer, len(endpoints))
	var wg sync.WaitGroup
	for i, endpoint := range endpoints {
		wg.Go(func() {
			view, err := ask(ctx, cfg, endpoint)
			answers[i] = checkup.Answer{Endpoint: endpoint, Status: view, Err: err}
		})
	}
	wg.Wait()
	return answers
}

// A silenceError is the failure of a member that may answer later.
type silenceError struct{ error }

// ask returns the view of one member.
func ask(ctx context.Context, cfg dial.Config, endpoint string) (*checkup.Status, error) {
	conn, lacksLogin, err := dial.One(ctx, cfg, endpoint)
	if isSilence(err) {
		return nil, silenceError{explainSilence(ctx, cfg, endpoint, err)}
	}
	if err != nil {
		return nil, connect.MemberError{Err: err}
	}
	defer conn.Close()
	view, err := fetchView(ctx, conn)
	switch {
	case err == nil:
		return view, nil
	case isSilence(err):
		return nil, silenceError{connect.MemberError{Err: err}}
	case lacksLogin:
		return nil, silenceError{errNoLogin}
	case cfg.User == "" && dial.IsTokenRefused(err):
		return nil, errors.New("the cluster has users: set --user, or use a client certificate that names a user")
	}
	return nil, connect.MemberError{Err: err}
}

func isSilence(err error) bool {
	return slices.Contains([]codes.Code{codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted}, status.Code(err))
}

func fetchView(ctx context.Context, conn *grpc.ClientConn) (*checkup.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, viewTimeout)
	defer cancel()
	resp, err := memberpb.NewCheckupClient(conn).Status(ctx, &memberpb.StatusRequest{})
	const missing = "releases, disks, certificates, backups, quotas of groups and control planes, held writes, or the lag of a mirror."
	switch status.Code(err) {
	case codes.OK:
		view := &checkup.Status{}
		if err := json.Unmarshal(resp.Json, view); err != nil {
			return nil, fmt.Errorf("cannot read the member's answer: %w", err)
		}
		return view, nil
	case codes.Unimplemented:
		return fetchBasicView(ctx, conn, "The members that answer run an older release, or etcd. They do not tell "+missing)
	case codes.PermissionDenied:
		return fetchBasicView(ctx, conn, "The client certificate names no user. Without --user, the members do not tell "+missing)
	default:
		return nil, err
	}
}

// fetchBasicView asks a member through etcd's API, and adds a note to its view.
func fetchBasicView(ctx context.Context, conn *grpc.ClientConn, note string) (*checkup.Status, error) {
	readCtx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	// As in "etcdctl endpoint health", a refusal counts as an answer.
	_, err := pb.NewKVClient(conn).Range(readCtx, &pb.RangeRequest{Key: []byte("health"), KeysOnly: true})
	hasRead := err == nil || status.Code(err) == codes.PermissionDenied
	st, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return nil, err
	}
	list, err := pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{})
	if err != nil && !st.IsLearner { // A learner refuses the call.
		return nil, err
	}
	view := checkup.BasicStatus(st, list.GetMembers(), hasRead)
	view.Notes = append(view.Notes, note)
	return view, nil
}

// explainSilence looks for the reason why an endpoint serves no gRPC. During a repair or a conversion, /readyz has it.
func explainSilence(ctx context.Context, cfg dial.Config, endpoint string, cause error) error {
	target := strings.TrimSuffix(endpoint, "/") + "/readyz?verbose"
	switch {
	case strings.Contains(endpoint, "://"):
	case cfg.TLS != nil:
		target = "https://" + target
	default:
		target = "http://" + target
	}
	var isConnected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{ConnectDone: func(_, _ string, err error) {
		if err == nil {
			isConnected.Store(true)
		}
	}})
	page, err := fetchPage(ctx, &http.Transport{TLSClientConfig: cfg.TLS.Clone(), DisableKeepAlives: true}, target)
	if _, line, ok := strings.CutLast(page, "[-]"); err == nil && ok {
		line, _, _ = strings.Cut(line, "\n")
		_, reason, _ := strings.Cut(line, " failed: ")
		return errors.New("the member runs, but serves no clients: " + reason)
	}
	switch {
	case status.Code(cause) == codes.DeadlineExceeded && isConnected.Load():
		return errors.New("the port is open, but the member is silent; after a start it serves only once it has a quorum, so start the " +
			"other members; otherwise it may hang, so read its log")
	case strings.Contains(cause.Error(), "connection refused"):
		return errors.New("the connection is refused; start the member, or correct the address")
	}
	return connect.MemberError{Err: cause}
}

func fetchPage(ctx context.Context, transport *http.Transport, url string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	defer transport.CloseIdleConnections()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return "", err
	}
	answer, err := transport.RoundTrip(request)
	if err != nil {
		return "", err
	}
	defer answer.Body.Close()
	page, err := io.ReadAll(io.LimitReader(answer.Body, maxProbeBytes))
	return string(page), err
}
