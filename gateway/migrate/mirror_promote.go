package migrate

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// answerTimeout is how long a promotion waits for a sign of the source.
const answerTimeout = 3 * time.Second

// Promote makes Run return ErrRestart, and the next start promote the mirror. It returns the status before that. It fails
// while the copy is incomplete, or a member of the source answers.
func (s *Mirror) Promote(ctx context.Context, r *migrationpb.PromoteRequest) (*migrationpb.StandbyStatus, error) {
	refuse := func(format string, args ...any) (*migrationpb.StandbyStatus, error) {
		return nil, status.Errorf(codes.FailedPrecondition, "pebbledash: cannot promote the mirror: "+format, args...)
	}
	if s.IsPromoted() || s.dir.notes().PromoteTo > 0 {
		return s.Status(ctx), nil // The answer to an earlier call may have been lost.
	}
	if answering := s.answeringURLs(ctx); len(answering) > 0 {
		return refuse(`the source still answers at %s; stop all its members for good, or move with "pebbledash migrate finish", which loses nothing`,
			strings.Join(answering, ", "))
	}
	if ctx.Err() != nil {
		return nil, status.FromContextError(ctx.Err()).Err() // The source had no time to answer.
	}
	if s.currentPosition().phase == Replaying {
		return refuse("it is replaying a snapshot, for which it needs no source; try again when that is done")
	}
	own, err := s.readDestination(ctx)
	if err != nil {
		return refuse("%v", err)
	}
	if !isComplete(own) {
		return refuse("it has no complete copy of the source; promote an earlier copy, or restore a backup")
	}
	st := s.Status(ctx)
	if r.BumpRevision < 0 || r.BumpRevision > mvcc.MaxImportedRevision-st.SourceRevision {
		return refuse("--bump-revision must be between 1 and %d", mvcc.MaxImportedRevision-st.SourceRevision)
	}
	if r.DryRun {
		return st, nil
	}
	revision := st.SourceRevision + r.BumpRevision
	if r.BumpRevision == 0 {
		revision = mvcc.RevisionAbove(max(st.SourceRevision, st.Revision), s.cfg.Clock.Now())
	}
	err = s.dir.update(func(n *mirrorNotes) {
		n.PromoteTo = revision
		n.MoveTo = ""
	})
	if err != nil {
		return refuse("%v", err)
	}
	s.cfg.Logger.Warn("restarting to promote the mirror", "revision", st.Revision)
	s.stop()
	return st, nil
}

// completePromotion does what Promote has asked of this start, and reports whether the mirror is promoted.
func (s *Mirror) completePromotion(ctx context.Context) (bool, error) {
	// The replay of a snapshot may have begun just after the checks of Promote.
	if _, err := s.replaySaved(ctx); err != nil && !errors.Is(err, errRestored) {
		return false, err
	}
	st, err := s.readDestination(ctx)
	if err != nil {
		return false, err
	}
	if !isComplete(st) {
		s.cfg.Logger.Error("not promoting the mirror, because its copy is incomplete")
		return false, s.dir.update(func(n *mirrorNotes) { n.PromoteTo = 0 })
	}
	return true, s.dst.Promote(ctx, s.dir.notes().PromoteTo)
}

// answeringURLs returns the URLs of the source at which a server answers, be it only with a refusal.
func (s *Mirror) answeringURLs(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	urls := s.sourceURLs()
	var probes sync.WaitGroup
	for i, url := range urls {
		probes.Go(func() {
			if !answers(ctx, url) {
				urls[i] = ""
			}
		})
	}
	probes.Wait()
	return slices.DeleteFunc(urls, func(url string) bool { return url == "" })
}

// http2Greeting is a client's preface, and an empty frame of settings.
const http2Greeting = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00"

// answers reports whether a greeting gets any reply. That needs no valid certificate, password or quorum. A connection
// alone shows nothing: a load balancer accepts it without a server behind it.
func answers(ctx context.Context, url string) bool {
	u, err := parseURL(url)
	if err != nil {
		return false
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "443"))) // as gRPC does
	if err != nil {
		return false
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if u.Scheme == "https" {
		config := &tls.Config{ServerName: u.Hostname(), MinVersion: tls.VersionTLS12, NextProtos: []string{"h2"}}
		return errors.Is(tls.Client(greetingConn{conn}, config).HandshakeContext(ctx), errAnswered)
	}
	_, _ = io.WriteString(conn, http2Greeting) // The read fails too.
	_, err = greetingConn{conn}.Read(make([]byte, 1))
	return errors.Is(err, errAnswered)
}

var errAnswered = errors.New("the server has answered")

// A greetingConn fails with errAnswered as soon as it receives anything.
type greetingConn struct{ net.Conn }

func (c greetingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		err = errAnswered
	}
	return 0, err
}
