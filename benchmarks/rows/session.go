package rows

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/benchmarks/raw"
)

// A Target is a member, as one client sees it.
type Target struct {
	// Conn also serves the steps that are not measured.
	Conn *grpc.ClientConn
	// Others holds connections to the other members. Only exclusive rows need them.
	Others []*grpc.ClientConn
	HTTP   http.RoundTripper
	// URL and OperatorsURL are those of the two ports.
	URL, OperatorsURL string
	// Store describes what Fill has written.
	Store Store
	// Only commands need Program, which is pebbledash or etcdutl, Etcdctl, and a Folder for their files.
	Program, Etcdctl, Folder string
	// Hold, if not nil, blocks for as long as a client keeps a call open: a watch, an observer or a lock.
	Hold func(ctx context.Context)
}

// A Session makes the calls of one row.
type Session struct {
	Target
	Row    *Row
	IsJSON bool

	// token is sent with each call, if it is not empty.
	token string
	// revision is set by the step open.
	revision int64
	// kept holds what prepare or run has kept for the next step, by the number of the call.
	kept sync.Map
	// watchers is set by the rows that need waiting watchers.
	watchers *watchers
}

// Open must be called before the first call, and Close after the last.
func (s *Session) Open(ctx context.Context) error {
	if s.Row.open == nil {
		return nil
	}
	return s.Row.open(ctx, s)
}

// Close undoes Open.
func (s *Session) Close(ctx context.Context) error {
	if s.Row.close == nil {
		return nil
	}
	return s.Row.close(ctx, s)
}

// At returns a session with the state of s, for another client. REQUIRES: s is open, and its row is not exclusive.
func (s *Session) At(t Target) *Session {
	return &Session{Target: t, Row: s.Row, IsJSON: s.IsJSON, revision: s.revision}
}

// Prepare creates what call n needs. The numbers of a store's calls must differ, and be positive.
func (s *Session) Prepare(ctx context.Context, n int64) error {
	if s.Row.prepare == nil {
		return nil
	}
	return s.Row.prepare(ctx, s, n)
}

// Clean removes what call n has left.
func (s *Session) Clean(ctx context.Context, n int64) error {
	defer s.kept.Delete(n)
	if s.Row.clean == nil {
		return nil
	}
	return s.Row.clean(ctx, s, n)
}

// Run makes call n. It returns nil if the call has ended as the row expects.
func (s *Session) Run(ctx context.Context, n int64) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var err error
	switch r := s.Row; {
	case r.Script != "":
		err = s.runScript(ctx, r.Script, n)
	case r.Page != "":
		err = s.getPage(ctx)
	case r.run != nil:
		err = r.run(ctx, s, n)
	default:
		err = s.drain(ctx, r.request(s, n))
	}
	switch {
	case s.Row.Refusal == "":
		return err
	case err == nil:
		return fmt.Errorf("the call has succeeded, but must fail with %q", s.Row.Refusal)
	case regexp.MustCompile(s.Row.Refusal).MatchString(err.Error()):
		return nil
	}
	return err
}

// Call runs all steps of call n.
func (s *Session) Call(ctx context.Context, n int64) error {
	if err := s.Prepare(ctx, n); err != nil {
		return err
	}
	err := s.Run(ctx, n)
	return errors.Join(err, s.Clean(ctx, n))
}

// invoke calls a unary method through gRPC, and drops its answer.
func (s *Session) invoke(ctx context.Context, method string, request proto.Message) error {
	var answer raw.Message
	defer answer.Free()
	return s.Conn.Invoke(s.withToken(ctx), method, request, &answer, raw.Option())
}

func (s *Session) hold(ctx context.Context) {
	if s.Hold != nil {
		s.Hold(ctx)
	}
}

// keptOf returns what an earlier step of call n has kept, or the zero value.
func keptOf[T any](s *Session, n int64) T {
	value, _ := s.kept.Load(n)
	kept, _ := value.(T)
	return kept
}
