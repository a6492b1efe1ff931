package crash_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	connections = 4 // number of gRPC connections that the writers share

	maxMarkerAttempts = 10 // maximum number of attempts at the first write after a start

	// Each round kills the server after a random number of responses: up to maxAcks in most rounds, and up to fewAcks
	// in the others.
	maxAcks = 1500
	fewAcks = 20
	// maxDelay is the longest random pause just before a kill.
	maxDelay = 20 * time.Millisecond
)

// progressArg shortens the interval of progress notifications, whose default is minutes.
const progressArg = "--watch-progress-notify-interval=100ms"

// session is a server, its clients, and their responses.
type session struct {
	*verdict
	ledger *ledger
	clk    clock.Clock
	random *rand.Rand
	seed   uint64

	server  *server.Server
	library *clientv3.Client
	conn    *grpc.ClientConn    // used by watchers with raw streams, and for requests while no writer runs
	watches []*checker.WatchLog // the watches that outlive all kills
	running sync.WaitGroup      // the watchers' goroutines
	// stopWatchers ends the watches, and waits for their goroutines.
	stopWatchers func()

	loads int // number of loads so far; each has its own random numbers
	stats sessionStats
	// maxKillDelays limits how long killDuringTask lets each kind of task, such as a backup, run before it kills the
	// server.
	maxKillDelays map[string]time.Duration
}

func newSession(t *testing.T, seed uint64) *session {
	t.Helper()
	s := newIdleSession(seed)
	s.server = server.Run(t, serverConfig(t))
	s.recordStart()
	return s
}

// serverConfig returns the configuration for the program under test.
func serverConfig(t *testing.T) server.Config {
	t.Helper()
	return server.Config{
		Binary: target.Path, Args: append(server.LogArgs(target.Target, true), progressArg),
		DataDir: filepath.Join(t.ArtifactDir(), "data"), // `go test -artifacts` keeps it.
	}
}

// newIdleSession makes a session without a server.
func newIdleSession(seed uint64) *session {
	v := &verdict{}
	clk := clock.Real{}
	return &session{
		verdict: v, ledger: newLedger(v, clk), clk: clk,
		random: rand.New(rand.NewPCG(seed, 0)), seed: seed,
		maxKillDelays: map[string]time.Duration{}, stats: sessionStats{killsByTask: map[string]int{}},
	}
}

// hasViolation reports whether a violation has been found, which ends the session.
func (s *session) hasViolation() bool {
	n, _ := s.Violations()
	return n > 0
}

// begin checks the new store, and starts watchers that outlive all kills.
func (s *session) begin(t *testing.T) {
	t.Helper()
	var err error
	if s.conn, err = dial(s.server.Endpoint(), waitForReady()); err != nil {
		t.Fatal(err)
	}
	s.library, err = clientv3.New(clientv3.Config{
		Endpoints: []string{s.server.Endpoint()}, Logger: zap.NewNop(), DialOptions: dialOptions(),
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	s.stopWatchers = func() {
		cancel()
		s.running.Wait()
	}
	t.Cleanup(func() {
		s.stopWatchers()
		if err := errors.Join(s.conn.Close(), s.library.Close()); err != nil {
			t.Error(err)
		}
	})

	list, err := newClient("the first client", s.ledger, s.conn).listAll(ctx, 0)
	if err != nil {
		t.Fatal(err)
	}
	if list.Rev != checker.FirstRevision-1 {
		s.Violation("a new store is at revision %d, not %d", list.Rev, checker.FirstRevision-1)
	}
	s.startWatchers(ctx)
	s.writeMarker(t)
}

// judge ends the watches, and passes all that the session has recorded to the checker. If the session was cut short by
// a violation, the checker can miss the last events.
func (s *session) judge() checker.Counts {
	s.stopWatchers()
	return checker.Check(s.verdict, s.ledger.history(s.watches[0]))
}

// recordStart records that the server is ready.
func (s *session) recordStart() {
	s.ledger.startServerRun()
	s.stats.starts = append(s.stats.starts, s.server.StartDuration())
}

// writeMarker makes the first write after the server starts. Every watch receives this write. The write's revision is
// the boundary between the server's previous run and the new one.
func (s *session) writeMarker(t *testing.T) {
	t.Helper()
	err := s.tryWriteMarker(t.Context())
	// A cluster may still be electing its leader.
	for again := 1; err != nil && s.ledger.clustered && again < maxMarkerAttempts; again++ {
		err = s.tryWriteMarker(t.Context())
	}
	if err != nil {
		t.Errorf("the first write after a start failed: %v", err)
		t.Fatalf("end of the server's log:\n%s", s.server.LogTail())
	}
}

func (s *session) tryWriteMarker(ctx context.Context) error {
	q := checker.Request{Txn: true}
	written := map[string]bool{}
	for _, w := range s.watches {
		key := w.Key
		switch {
		case w.End == everything:
			key = root + markerKey
		case w.End != "":
			key += markerKey
		}
		if !written[key] {
			q.Then = append(q.Then, checker.Step{Verb: checker.Put, Key: key, Prev: true})
			written[key] = true
		}
	}
	o, err := newClient("the first writer after a start", s.ledger, s.conn).do(ctx, q)
	if err != nil {
		return err
	}
	s.ledger.recordMarker(o.Rev)
	return nil
}

// round runs the server under load, kills it and restarts it. Most rounds end with a verification.
func (s *session) round(t *testing.T) {
	t.Helper()
	s.load(t, fullPace, func(ctx context.Context) { s.kill(ctx, t) })
	if s.hasViolation() || !s.restart(t) {
		return
	}
	s.writeMarker(t)
	if s.random.IntN(4) > 0 {
		s.verify(t)
	}
}

// pace is the strength of a load.
type pace struct {
	writers int
	pause   time.Duration // the longest wait between two requests of a writer
}

var fullPace = pace{writers: writers}

// load runs writers while fn runs. It returns when the writers have stopped.
func (s *session) load(t *testing.T, p pace, fn func(context.Context)) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var conns []*grpc.ClientConn
	for range connections {
		conn, err := dial(s.server.Endpoint())
		if err != nil {
			t.Fatal(err)
		}
		conns = append(conns, conn)
	}
	stop := make(chan struct{})
	var working sync.WaitGroup
	s.loads++
	for i := range p.writers {
		w := &writer{
			client: newClient(fmt.Sprintf("writer %d.%d", s.loads, i), s.ledger, conns[i%connections]),
			clk:    s.clk, number: i, pause: p.pause,
			random:  rand.New(rand.NewPCG(s.seed, uint64(s.loads*writers+i))),
			library: s.library, watches: s.watches, mods: map[string]int64{},
		}
		working.Go(func() { w.run(ctx, stop) })
	}
	fn(ctx)
	close(stop)
	working.Wait()
	for _, conn := range conns {
		if err := conn.Close(); err != nil {
			t.Error(err)
		}
	}
	s.ledger.endServerRun()
}

// kill waits for a random number of responses. It then kills the server, either after a short delay or in the
// middle of a task, such as a compaction.
func (s *session) kill(ctx context.Context, t *testing.T) {
	t.Helper()
	acks := s.random.IntN(maxAcks)
	if s.random.IntN(5) == 0 {
		acks = s.random.IntN(fewAcks)
	}
	delay := max(0, time.Duration(s.random.Int64N(int64(2*maxDelay)))-maxDelay)
	s.afterAcks(ctx, acks)
	if s.random.IntN(2) == 0 {
		s.killDuringTask(ctx, t)
		return
	}
	select {
	case <-s.clk.After(delay):
	case <-s.server.Exited():
		s.Violation("the server exited unexpectedly; end of its log:\n%s", s.server.LogTail())
	}
	s.ledger.expectErrors()
	if err := s.server.Kill(); err != nil {
		t.Fatal(err)
	}
	s.stats.kills++
}

// afterAcks waits until n requests have been answered, or the session is over.
func (s *session) afterAcks(ctx context.Context, n int) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	select {
	case <-s.ledger.recorder.AfterAnswers(n):
	case <-s.Violated():
	case <-s.server.Exited():
	case <-ctx.Done():
		s.Violation("fewer than %d responses in %v", n, requestTimeout)
	}
}

// restart starts the server, and sometimes kills it before it is ready.
func (s *session) restart(t *testing.T) bool {
	t.Helper()
	for s.random.IntN(4) == 0 {
		usual := median(s.stats.starts)
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(s.random.Int64N(int64(usual))))
		err := s.server.Restart(ctx)
		cancel()
		if err == nil { // The server was ready before the kill.
			s.recordStart()
			return true
		}
		if !errors.Is(err, context.DeadlineExceeded) {
			s.Violation("%v", err)
			return false
		}
		s.stats.startKills++
	}
	if err := s.server.Restart(t.Context()); err != nil {
		s.Violation("%v", err)
		return false
	}
	s.recordStart()
	return true
}

// finish lets leases expire, stops the server gracefully, and verifies it a last time.
func (s *session) finish(t *testing.T) {
	t.Helper()
	s.load(t, fullPace, func(ctx context.Context) { s.afterAcks(ctx, maxAcks) })
	if s.hasViolation() {
		return
	}
	s.waitForLeases(t)
	s.verifyBackups(t.Context())
	s.ledger.expectErrors()
	if _, err := s.server.Stop(); err != nil {
		s.Violation("%v", err)
		return
	}
	s.ledger.endServerRun()
	if err := s.server.Restart(t.Context()); err != nil {
		s.Violation("%v", err)
		return
	}
	s.recordStart()
	s.writeMarker(t)
	s.verify(t)
}

// waitForLeases waits until every key with a short-lived lease has been deleted. The store then changes no more.
func (s *session) waitForLeases(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), requestTimeout)
	defer cancel()
	c := newClient("the last client", s.ledger, s.conn)
	for !s.hasViolation() {
		list, err := c.listAll(ctx, 0)
		if err != nil {
			s.Violation("%v", err)
			return
		}
		var left []string
		for _, i := range list.Parts[0].Items {
			if l := s.ledger.leases[i.Value().Lease]; l != nil && l.short() {
				left = append(left, i.Value().Key)
			}
		}
		if len(left) == 0 {
			s.awaitWatchers(t, list.Rev)
			return
		}
		if err := s.watches[0].Wait(ctx, list.Rev+1); err != nil {
			s.Violation("the leases of %v did not expire: %v", left, err)
		}
	}
}
