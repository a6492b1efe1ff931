//go:build linux

package faults

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// waitTimeout limits the wait for anything that must happen eventually, such as a restart or a write after a fault.
	// Exceeding it is a violation.
	waitTimeout = 60 * time.Second

	workersPerMember = 2 // for each member, the workers that use only that member
	clusterWorkers   = 3 // workers that use all members

	probeInterval = 10 * time.Millisecond

	// extraHashChecks is the number of revisions, besides the last, at which the members' hashes are compared.
	extraHashChecks = 5
)

// session is a cluster under load and under one kind of fault.
type session struct {
	*verdict
	*cluster
	recorder *recorder
	random   *rand.Rand
	fault    *fault

	clusterClient *clientv3.Client // connected to all members
	running       sync.WaitGroup   // the watchers' goroutines

	mu   sync.Mutex
	logs []*checker.WatchLog // guarded by mu

	maxDelays          map[string]time.Duration // the maximum delay before an operation is interrupted, by operation name
	interruptionCounts map[interruptionCase]int
	rounds             int
	truncationCounter  truncationCounter

	recoveryTimes  []time.Duration // for each injected fault, the time until the next successful write
	injectedFaults int             // number of faults injected
	flooded        int             // number of large values written
	finalRev       int64           // the revision of the last write, which all session-long watches must reach
}

// newSession starts a cluster for a fault, and connects a client to it.
func newSession(ctx context.Context, t *testing.T, program *server.Binary, f *fault, size int, seed uint64) *session {
	t.Helper()
	var args []string
	if f.faultFree {
		args = append(args, "--election-timeout=10000") // A busy machine must not cause an election.
	}
	s := &session{
		verdict: &verdict{}, cluster: newCluster(ctx, t, program, size, f.disks, len(f.stages) > 0 || *shortFlag, args...),
		random: rand.New(rand.NewPCG(seed, 0)), fault: f,
		maxDelays: map[string]time.Duration{}, interruptionCounts: map[interruptionCase]int{},
	}
	s.recorder = &recorder{Recorder: checker.NewRecorder(s.clk), clk: s.clk, timeout: requestTimeout}
	if f.faultFree {
		s.recorder.timeout = waitTimeout // Every request must be answered, even on a busy machine.
	}
	var err error
	if s.clusterClient, err = dial(s.endpoints()...); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.clusterClient.Close() })
	return s
}

// runWithFaults runs workers and watchers while it injects the fault repeatedly. It injects the fault at least once,
// and continues for at least the given duration.
func (s *session) runWithFaults(ctx context.Context, duration time.Duration, seed uint64) error {
	watching, stopWatching := context.WithCancel(ctx)
	defer func() { stopWatching(); s.running.Wait() }()
	s.startWatchers(watching, seed)
	s.running.Go(func() { s.countTruncations(watching) })

	working, stopWorking := context.WithCancel(ctx)
	defer stopWorking()
	stop := make(chan struct{})
	var workers sync.WaitGroup
	warm := s.recorder.AfterAnswers(200)
	for _, w := range s.workers(seed) {
		workers.Go(func() { w.run(working, stop) })
	}
	err := s.await(ctx, warm)
	// Start with a random variant of the fault, because a short run injects the fault only once.
	first := s.random.IntN(6)
	// A fault can come too late to interrupt the operation under test. In that case run more rounds, up to this limit.
	const maxRounds = 12
	for began, n := s.recorder.Now(), 0; err == nil && (n == 0 || s.recorder.Now()-began < duration || (n < maxRounds && len(s.untestedCases()) > 0)); n++ {
		s.rounds++
		err = s.fault.runOnce(ctx, s, first+n)
		if err == nil {
			err = s.ensureAllRunning(ctx)
		}
		if err == nil {
			err = s.await(ctx, s.recorder.AfterAnswers(100))
		}
	}
	close(stop)
	workers.Wait()
	if err != nil {
		return err
	}
	return s.finish(ctx, stopWatching)
}

// await waits until done is closed. It fails after waitTimeout.
func (s *session) await(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-s.clk.After(waitTimeout):
		return fmt.Errorf("too few requests were answered in %v", waitTimeout)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// wait sleeps for d, or until ctx is done.
func (s *session) wait(ctx context.Context, d time.Duration) error {
	select {
	case <-s.clk.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *session) workers(seed uint64) []*worker {
	var all []*worker
	add := func(name string, lib *clientv3.Client) {
		c := &client{name: name, recorder: s.recorder, library: lib}
		all = append(all, newWorker(c, seed, uint64(len(all)+1)))
	}
	for _, m := range s.members {
		for i := range workersPerMember {
			add(fmt.Sprintf("worker %d of member %d", i+1, m.node), m.lib)
		}
	}
	for i := range clusterWorkers {
		add(fmt.Sprintf("worker %d of all", i+1), s.clusterClient)
	}
	return all
}

func (s *session) addWatchLog(l *checker.WatchLog) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.logs = append(s.logs, l)
}

// newestRev returns the newest revision that a watcher has received.
func (s *session) newestRev() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return max(s.logs[0].ResumeRev()-1, checker.FirstRevision)
}

// registerSessionWatch creates and registers the watchLog for a watch that stays open for the whole session.
func (s *session) registerSessionWatch(name, key, end string) *checker.WatchLog {
	l := checker.NewWatchLog(name, key, end, checker.FirstRevision)
	l.SessionLong = true
	s.addWatchLog(l)
	return l
}

// startWatchers starts several kinds of watches at each member, and two client/v3 watches across all members.
func (s *session) startWatchers(ctx context.Context, seed uint64) {
	for _, m := range s.members {
		who := fmt.Sprintf("member %d's", m.node)
		conn := m.lib.ActiveConnection()

		// Watch all keys on a long-lived stream, with PrevKv and progress notifications.
		all := s.registerSessionWatch(who+" watch of everything", everything, everything)
		all.Prev = true
		all.Progress = true
		lasting := &stream{verdict: s.verdict, recorder: s.recorder, conn: conn, logs: []*checker.WatchLog{all}, requireLeader: true}
		s.running.Go(func() { lasting.run(ctx) })

		// Open one stream that has a watch for each prefix, with varying options. The stream sends progress requests,
		// and is reopened periodically.
		broken := &stream{
			verdict: s.verdict, recorder: s.recorder, conn: conn, requestsProgress: true,
			lifetime: 700*time.Millisecond + time.Duration(m.node)*130*time.Millisecond,
		}
		for i, prefix := range prefixes {
			l := s.registerSessionWatch(who+" watch of "+prefix, prefix, clientv3.GetPrefixRangeEnd(prefix))
			l.Prev = i%2 == 0
			l.Fragment = i == 1
			l.Progress = i == 2
			broken.logs = append(broken.logs, l)
		}
		broken.logs = append(broken.logs, s.registerSessionWatch(who+" watch of a key", numberedKey(prefixes[0], 0), ""))
		s.running.Go(func() { broken.run(ctx) })

		// Run short-lived watches that start at old revisions.
		short := &shortWatcher{
			verdict: s.verdict, name: who, recorder: s.recorder, conn: conn, newest: s.newestRev, add: s.addWatchLog,
			random: rand.New(rand.NewPCG(seed, uint64(1000+m.node))),
		}
		s.running.Go(func() { short.run(ctx) })
	}
	all := s.registerSessionWatch("client/v3's watch of everything", everything, everything)
	all.Prev = true
	all.UsesClientv3 = true
	all.Progress = true
	s.running.Go(func() { watchLibrary(ctx, s.verdict, s.recorder, s.clusterClient, all, true) })
	lasting := s.registerSessionWatch("client/v3's watch of "+registry, registry, clientv3.GetPrefixRangeEnd(registry))
	lasting.UsesClientv3 = true
	lasting.Fragment = true
	s.running.Go(func() { watchLibrary(ctx, s.verdict, s.recorder, s.clusterClient, lasting, false) })
}

// injectFault calls inject to cause a fault, and measures the time until a later write is answered.
func (s *session) injectFault(ctx context.Context, inject func() error) error {
	since := s.recorder.Now()
	if err := inject(); err != nil {
		return err
	}
	s.injectedFaults++
	return s.measureRecovery(ctx, since)
}

// measureRecovery waits until a write is answered, and records the time from start to that answer.
func (s *session) measureRecovery(ctx context.Context, start time.Duration) error {
	at, err := s.write(ctx)
	if err == nil {
		s.recoveryTimes = append(s.recoveryTimes, at-start)
	}
	return err
}

// write sends a write every few milliseconds, to each member in turn, until one is answered. It returns
// the time of that answer.
func (s *session) write(ctx context.Context) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	began := s.recorder.Now()
	var probes sync.WaitGroup
	defer probes.Wait()
	defer cancel()
	var once sync.Once
	done := make(chan time.Duration, 1)
	for n := 0; ; n++ {
		m := s.members[n%len(s.members)]
		c := &client{name: fmt.Sprintf("probe of member %d", m.node), recorder: s.recorder, library: m.lib}
		probes.Go(func() {
			o := c.do(ctx, checker.Request{Then: []checker.Step{{Verb: checker.Put, Key: numberedKey(prefixes[n%len(prefixes)], n%sharedKeys)}}})
			if o.Outcome == checker.Answered {
				once.Do(func() { done <- o.ReturnedAt })
			}
		})
		select {
		case at := <-done:
			return at, nil
		case <-s.clk.After(probeInterval):
		case <-ctx.Done():
			return 0, fmt.Errorf("no write was answered in %v after the fault", (s.recorder.Now() - began).Round(time.Second))
		}
	}
}

// ensureAllRunning restarts the members that are down, and waits until each member serves.
func (s *session) ensureAllRunning(ctx context.Context) error {
	for _, m := range s.members {
		if m.leaving.Load() {
			continue
		}
		if err := s.ensureRunning(ctx, m); err != nil {
			return err
		}
		ended, err := s.awaitServing(ctx, m)
		if ended {
			// The member has just exited, as a late effect of a full disk. Restart it.
			if err := s.ensureRunning(ctx, m); err != nil {
				return err
			}
			_, err = s.awaitServing(ctx, m)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// awaitServing waits until m answers a read, or until its process exits.
func (s *session) awaitServing(ctx context.Context, m *member) (ended bool, err error) {
	ctx, cancel := m.srv.WhileRunning(ctx)
	defer cancel()
	c := &client{name: fmt.Sprintf("member %d's", m.node), recorder: s.recorder, library: m.lib}
	_, err = c.doUntilAnswered(ctx, checker.Request{Then: []checker.Step{{Verb: checker.Get, Key: numberedKey(prefixes[0], 0)}}})
	return err != nil && !m.srv.IsRunning(), err
}

// finish makes a last change, which all watchers must receive, and reads the whole store through every
// member.
func (s *session) finish(ctx context.Context, stopWatching func()) error {
	c := &client{name: "the last client", recorder: s.recorder, library: s.clusterClient}
	last := checker.Request{Txn: true, Then: []checker.Step{{Verb: checker.Put, Key: numberedKey(prefixes[0], 0)}}}
	for _, prefix := range prefixes[1:] {
		last.Then = append(last.Then, checker.Step{Verb: checker.Put, Key: prefix + "last"})
	}
	o, err := c.doUntilAnswered(ctx, last)
	if err != nil {
		return err
	}
	patient, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	s.mu.Lock()
	logs := slices.Clone(s.logs)
	s.mu.Unlock()
	for _, l := range logs {
		if l.SessionLong {
			if err := l.Wait(patient, o.Rev); err != nil {
				return err
			}
		}
	}
	s.finalRev = o.Rev
	stopWatching()
	s.running.Wait()
	s.verifyBackups(ctx)
	return s.readAtAllMembers(ctx, c)
}

// readAtAllMembers reads everything through every member.
func (s *session) readAtAllMembers(ctx context.Context, c *client) error {
	readAll := checker.Request{Then: []checker.Step{{Verb: checker.Get, Key: everything, End: everything}}}
	for _, m := range s.members {
		own := &client{name: fmt.Sprintf("member %d's", m.node), recorder: s.recorder, library: m.lib}
		if _, err := own.doUntilAnswered(ctx, readAll); err != nil {
			return err
		}
		// Read the member's own state, without asking the others.
		local := readAll
		local.Serializable = true
		if _, err := own.doUntilAnswered(ctx, local); err != nil {
			return err
		}
	}
	_, err := c.doUntilAnswered(ctx, readAll)
	return err
}

// history collects the history for the checkers. It starts over if the store's revision changes meanwhile. That happens
// when an unanswered request takes effect late.
func (s *session) history(ctx context.Context) (*checker.History, error) {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	for {
		last, err := s.revision(ctx)
		if err != nil {
			return nil, err
		}
		h := &checker.History{Watches: s.logs, FinalRev: s.finalRev, MayLeaveGaps: !s.fault.faultFree}
		compacted := s.recorder.requestedCompactRev.Load()
		for _, m := range s.members {
			final := s.logs[0].HistoryUpTo(compacted)
			switch err := final.ReadRest(ctx, m.lib, last); {
			case err != nil:
				return nil, fmt.Errorf("%s's history: %w", m.name, err)
			case h.Final == nil:
				h.Final = final
			default:
				if err := h.Final.CheckSame(final); err != nil {
					s.Violation("%s differs from %s: %v", m.name, s.members[0].name, err)
				}
			}
		}
		for range extraHashChecks {
			s.checkSameHash(ctx, compacted+1+s.random.Int64N(last-compacted))
		}
		s.checkSameHash(ctx, last)
		if now, err := s.revision(ctx); err != nil {
			return nil, err
		} else if now != last {
			continue
		}
		h.Ops = s.recorder.Ops()
		return h, nil
	}
}

// revision returns the store's current revision.
func (s *session) revision(ctx context.Context) (int64, error) {
	r, err := s.clusterClient.Get(ctx, numberedKey(prefixes[0], 0))
	if err != nil {
		return 0, err
	}
	return r.Header.Revision, nil
}

// checkSameHash compares the members' HashKV.
func (s *session) checkSameHash(ctx context.Context, rev int64) {
	var first *pb.HashKVResponse
	for _, m := range s.members {
		r, err := pb.NewMaintenanceClient(m.lib.ActiveConnection()).HashKV(ctx, &pb.HashKVRequest{Revision: rev})
		switch {
		case err != nil:
			s.Violation("%s: HashKV of revision %d: %v", m.name, rev, err)
		case first == nil:
			first = r
		case first.Hash != r.Hash || first.CompactRevision != r.CompactRevision:
			s.Violation("%s has the hash %d up to revision %d (compacted at %d), %s has %d (%d)",
				m.name, r.Hash, rev, r.CompactRevision, s.members[0].name, first.Hash, first.CompactRevision)
		}
	}
}
