//go:build linux

package faults

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// A stage is an infrequent cluster operation that the test interrupts.
type stage struct {
	name string
	// member performs the operation, or receives the request for it.
	member *member
	// do performs the operation. It is called again if it fails, so it must be safe to repeat.
	do func(context.Context) error
	// awaitBegin blocks until the stage has begun. If awaitBegin is nil, the stage begins at once.
	awaitBegin func(context.Context) error
}

// interruptionCase pairs an operation, such as "restore", with a way to interrupt it, such as "kill -9".
type interruptionCase struct{ stage, interruption string }

const (
	// The test interrupts an operation after a random delay. After each successful interruption, it doubles the maximum
	// delay, to reach the operation's later steps. minDelayLimit and maxDelayLimit bound the doubled value.
	minDelayLimit = time.Millisecond
	maxDelayLimit = time.Second
)

// runInterrupted runs the operation st and interrupts it with a fault, such as a full disk. It picks the fault that has
// been tested least with this operation.
func (s *session) runInterrupted(ctx context.Context, st *stage) error {
	who := st.member
	i := s.leastUsedInterruption(st.name)
	if i.leader {
		var err error
		if who, err = s.leader(ctx); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	over := make(chan error, 1)
	begin := func() { go func() { over <- st.do(ctx) }() }
	var err error
	if i.slow && st.awaitBegin == nil {
		// Inject the fault first, because filling or slowing the disk can take longer than the whole operation under
		// test.
		err = i.begin(ctx, s, who)
		begin()
		s.interruptionCounts[interruptionCase{st.name, i.name}]++
	} else {
		begin()
		err = s.interruptRunning(ctx, st, i, who, over)
	}
	s.injectedFaults++
	if err := errors.Join(err, s.wait(ctx, i.duration), i.end(ctx, s, who)); err != nil {
		return fmt.Errorf("%s of %s, with %s: %w", st.name, st.member.name, i.name, err)
	}
	since := s.recorder.Now()
	if err := <-over; err != nil {
		// Retry the stage. A full disk may have made the stage's member exit, so first restart the member if needed.
		again := func(ctx context.Context) error {
			if err := s.ensureRunning(ctx, st.member); err != nil {
				return err
			}
			return st.do(ctx)
		}
		if err := etcdclient.Retry(ctx, again); err != nil {
			return fmt.Errorf("%s of %s, with %s: %w", st.name, st.member.name, i.name, err)
		}
	}
	restarting, stop := context.WithCancel(ctx)
	var restarter sync.WaitGroup
	restarter.Go(func() { s.restartAfterFullDisk(restarting, who) })
	defer restarter.Wait()
	defer stop()
	return s.measureRecovery(ctx, since)
}

// restartAfterFullDisk restarts m whenever m exits because of a full disk. It keeps checking until ctx is done, because
// m may exit long after its disk was full, and the cluster may need m for a quorum.
func (s *session) restartAfterFullDisk(ctx context.Context, m *member) {
	for ctx.Err() == nil {
		if m.up.Load() && m.full.Load() && !m.srv.IsRunning() {
			_ = s.ensureRunning(ctx, m) // s.ensureAllRunning reports a persistent error later.
		}
		_ = s.wait(ctx, retryPause) // The loop checks ctx.
	}
}

// interruptRunning interrupts the running operation st after a random delay. It adjusts the delay from call to call, to
// match the operation's duration.
func (s *session) interruptRunning(ctx context.Context, st *stage, i *interruption, who *member, over chan error) error {
	began := s.recorder.Now()
	if st.awaitBegin != nil {
		if err := st.awaitBegin(ctx); err != nil {
			return fmt.Errorf("the stage did not begin: %w", err)
		}
	}
	maxDelay := s.maxDelays[st.name]
	if maxDelay > 0 {
		select {
		case <-s.clk.After(time.Duration(s.random.Int64N(int64(maxDelay)))):
		case err := <-over:
			over <- err
		}
	}
	if err := i.begin(ctx, s, who); err != nil {
		return err
	}
	select {
	case err := <-over:
		over <- err
		if err == nil {
			// The fault came too late: the operation had already finished. Inject the next fault sooner.
			s.maxDelays[st.name] = min(maxDelay, s.recorder.Now()-began) / 2
			return nil
		}
	default:
	}
	// The fault came while the operation was running. Let the next fault come later, to test the operation's later
	// steps.
	s.maxDelays[st.name] = min(max(2*maxDelay, minDelayLimit), maxDelayLimit)
	s.interruptionCounts[interruptionCase{st.name, i.name}]++
	return nil
}

// leastUsedInterruption returns the fault that has interrupted the named operation least often. It breaks ties at
// random.
func (s *session) leastUsedInterruption(name string) *interruption {
	var best *interruption
	for _, n := range s.random.Perm(len(interruptions)) {
		i := &interruptions[n]
		if best == nil || s.interruptionCounts[interruptionCase{name, i.name}] < s.interruptionCounts[interruptionCase{name, best.name}] {
			best = i
		}
	}
	return best
}

// stages returns the fault's stages that the program supports.
func (s *session) stages() []string {
	return slices.DeleteFunc(slices.Clone(s.fault.stages), func(name string) bool {
		return name == "backup" && s.target != server.Pebbledash
	})
}

// untestedCases describes the cases that have not been tested yet, such as "kill -9 in a restore".
func (s *session) untestedCases() []string {
	var all []string
	for _, name := range s.stages() {
		hits := 0
		none := []string(nil)
		for _, i := range interruptions {
			n := s.interruptionCounts[interruptionCase{name, i.name}]
			hits += n
			if n == 0 {
				none = append(none, fmt.Sprintf("%s in a %s", i.name, name))
			}
		}
		switch {
		case hits == 0:
			all = append(all, "any interruption of a "+name)
		case s.rounds > 2*len(interruptions):
			// There have been enough rounds to try every kind of interruption, so report the missing kinds.
			all = append(all, none...)
		}
	}
	return all
}

// forceSnapshot keeps m unreachable until it needs a snapshot to catch up. n selects whether m is cut off, paused or
// killed. The returned function brings m back.
func (s *session) forceSnapshot(ctx context.Context, m *member, n int) (back func(context.Context) error, err error) {
	lacks, err := s.truncationCheck(ctx, m)
	if err != nil {
		return nil, err
	}
	switch n % 3 {
	case 0:
		err = s.split(m.node)
		back = func(context.Context) error { return s.heal() }
	case 1:
		err = s.stall(m)
		back = func(context.Context) error { return s.resume(m) }
	default:
		err = s.kill(m)
		back = func(ctx context.Context) error { return s.ensureRunning(ctx, m) }
	}
	if err != nil {
		return nil, err
	}
	waiting, cancel := context.WithTimeout(ctx, waitTimeout)
	defer s.startWriteBurst(waiting, s.others(m)).Wait()
	defer cancel()
	if err := etcdclient.Retry(waiting, lacks); err != nil {
		return nil, errors.Join(err, back(ctx))
	}
	// Discard the messages that are buffered for the member. They would let it catch up without a snapshot.
	return back, s.resetConnections(m.node)
}

// stall pauses a member, and makes sure that no message from another member reaches it.
func (s *session) stall(m *member) error {
	if err := s.pause(m); err != nil {
		return err
	}
	// Break the open connections, which would buffer messages until m resumes. New connections cannot be made while
	// m is paused.
	return s.resetConnections(m.node)
}

// inflightEntries is the number of log entries that a member may still receive while it is being cut off, paused or
// killed.
const inflightEntries = 30

// truncationCheck returns a function that succeeds once m needs a snapshot to catch up. For that, all other members
// must have truncated their logs, because any of them could become the leader. Call truncationCheck just before m goes
// down.
func (s *session) truncationCheck(ctx context.Context, m *member) (func(context.Context) error, error) {
	if s.target == server.Etcd {
		// etcd reports each truncation in its output. Wait for two truncations, because the first may remove only
		// entries that m already has.
		had := map[*member]int{}
		for _, o := range s.others(m) {
			had[o] = o.logScanner.count(func() int { return o.logScanner.truncated })
		}
		return func(context.Context) error {
			for o, n := range had {
				if o.logScanner.count(func() int { return o.logScanner.truncated }) < n+2 {
					return fmt.Errorf("%s has not truncated its log", o.name)
				}
			}
			return nil
		}, nil
	}
	metrics, err := readMember(ctx, s.cluster, m, s.groupMetrics)
	if err != nil {
		return nil, err
	}
	// Check only the core group's log.
	next := metrics[metricFirst][core] + metrics[metricEntries][core] + inflightEntries
	return func(ctx context.Context) error {
		for _, o := range s.others(m) {
			metrics, err := s.groupMetrics(ctx, o)
			if err != nil {
				return err
			}
			if first := metrics[metricFirst][core]; first <= next {
				return fmt.Errorf("the log of %s begins with %.0f, and %s needs %.0f", o.name, first, m.name, next)
			}
		}
		return nil
	}, nil
}

// uninterruptedRestores is the number of restores that run without a fault before each interrupted one.
const uninterruptedRestores = 4

// interruptRestore repeatedly makes a follower catch up from a snapshot.
func interruptRestore(ctx context.Context, s *session, n int) error {
	m, err := s.follower(ctx, n)
	if err != nil {
		return err
	}
	for i := range uninterruptedRestores {
		back, err := s.forceSnapshot(ctx, m, i)
		if err != nil {
			return err
		}
		doing, cancel := context.WithTimeout(ctx, waitTimeout)
		err = s.restoreStage("restore", m, back).do(doing)
		cancel()
		if err != nil {
			return fmt.Errorf("restore of %s: %w", m.name, err)
		}
	}
	back, err := s.forceSnapshot(ctx, m, n)
	if err != nil {
		return err
	}
	return s.runInterrupted(ctx, s.restoreStage("restore", m, back))
}

// restoreStage returns an operation that reconnects or restarts the lagging member m, and waits until m has caught up
// from a snapshot.
func (s *session) restoreStage(name string, m *member, back func(context.Context) error) *stage {
	scanner := m.logScanner
	begun := scanner.count(func() int { return scanner.restoresBegun })
	restored := scanner.count(func() int { return scanner.restored })
	return &stage{
		name: name, member: m,
		do: func(ctx context.Context) error {
			if err := errors.Join(back(ctx), s.ensureRunning(ctx, m)); err != nil {
				return err
			}
			ctx, cancel := m.srv.WhileRunning(ctx)
			defer s.startReadBurst(ctx, m).Wait()
			defer cancel()
			if err := scanner.await(ctx, func() bool { return scanner.restored > restored }); err != nil {
				return err
			}
			return etcdclient.Retry(ctx, func(ctx context.Context) error { return s.checkCaughtUp(ctx, m) })
		},
		awaitBegin: func(ctx context.Context) error {
			return scanner.await(ctx, func() bool { return scanner.restoresBegun > begun })
		},
	}
}

// burstClients is the number of clients that startBurst starts.
const burstClients = 8

// startBurst starts clients that send requests back to back to the given members, until ctx is done.
func (s *session) startBurst(ctx context.Context, members []*member, newRequest func(key string) checker.Request) *sync.WaitGroup {
	clients := &sync.WaitGroup{}
	for i := range burstClients {
		m := members[i%len(members)]
		c := &client{name: fmt.Sprintf("close client %d of %s", i+1, m.name), recorder: s.recorder, library: m.lib}
		clients.Go(func() {
			for n := i; ctx.Err() == nil; n++ {
				key := numberedKey(prefixes[n%len(prefixes)], n/len(prefixes)%sharedKeys)
				if o := c.do(ctx, newRequest(key)); o.Outcome != checker.Answered {
					_ = s.wait(ctx, failurePause) // The loop checks ctx.
				}
			}
		})
	}
	return clients
}

// startReadBurst reads m's local state continuously, to catch the short moment in which a restore replaces the rows.
func (s *session) startReadBurst(ctx context.Context, m *member) *sync.WaitGroup {
	return s.startBurst(ctx, []*member{m}, func(key string) checker.Request {
		return checker.Request{Then: []checker.Step{{Verb: checker.Get, Key: key}}, Serializable: true}
	})
}

// startWriteBurst writes to the given members continuously, so that they soon truncate their logs.
func (s *session) startWriteBurst(ctx context.Context, members []*member) *sync.WaitGroup {
	return s.startBurst(ctx, members, func(key string) checker.Request {
		return checker.Request{Then: []checker.Step{{Verb: checker.Put, Key: key}}}
	})
}

// checkCaughtUp returns an error as long as m is still restoring a raft snapshot.
func (s *session) checkCaughtUp(ctx context.Context, m *member) error {
	pending := m.logScanner.pending()
	if len(pending) == 0 {
		return nil
	}
	metrics, err := s.groupMetrics(ctx, m)
	if err != nil {
		return err
	}
	for group, index := range pending {
		if applied := metrics[metricApplied][group]; index == 0 || applied < float64(index) {
			return fmt.Errorf("%s has applied index %.0f of group %q, and is still restoring a snapshot at %d", m.name, applied, group, index)
		}
	}
	return nil
}

// interruptStartAndStop injects two faults: the first during a member's start, and the second during a graceful stop.
func interruptStartAndStop(ctx context.Context, s *session, n int) error {
	m, err := s.leaderOrFollower(ctx, n)
	if err != nil {
		return err
	}
	if err := s.kill(m); err != nil {
		return err
	}
	if err := s.runInterrupted(ctx, &stage{
		name: "start", member: m, do: func(ctx context.Context) error { return s.ensureRunning(ctx, m) },
	}); err != nil {
		return err
	}
	if err := s.ensureAllRunning(ctx); err != nil {
		return err
	}
	if m, err = s.leaderOrFollower(ctx, n+1); err != nil {
		return err
	}
	if err := s.runInterrupted(ctx, &stage{
		name: "stop", member: m, do: func(context.Context) error { return s.stop(m) },
	}); err != nil {
		return err
	}
	return s.ensureRunning(ctx, m)
}

// stop stops a member with SIGTERM. It returns an error if the member was killed instead.
func (s *session) stop(m *member) error {
	m.up.Store(false)
	state, err := m.srv.Stop()
	if err != nil {
		return err
	}
	if status, ok := state.Sys().(syscall.WaitStatus); ok && status.Signaled() && status.Signal() == syscall.SIGKILL {
		return fmt.Errorf("%s: %v", m.name, state)
	}
	if state.Exited() && !state.Success() && !m.full.Load() {
		s.Violation("%s failed to stop cleanly: %v; end of its log:\n%s", m.name, state, m.srv.LogTail())
	}
	return nil
}

// interruptMemberChange replaces a member, and interrupts each step of the replacement. The steps are: update the old
// member's peer URL, remove the old member, add a learner, start the learner, and promote it.
func interruptMemberChange(ctx context.Context, s *session, n int) error {
	old, err := s.leaderOrFollower(ctx, n+1)
	if err != nil {
		return err
	}
	r, err := readMember(ctx, s.cluster, old, s.status)
	if err != nil {
		return err
	}
	id := r.Header.MemberId
	urls := []string{s.peerURL(old)}
	// Send each attempt to a different member, because an injected fault can take a member down.
	others := s.others(old)
	attempt := 0
	change := func(name, doneSuffix string, do func(context.Context, pb.ClusterClient) error) error {
		return s.runInterrupted(ctx, &stage{name: name, member: others[n%len(others)], do: func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, requestTimeout)
			defer cancel()
			attempt++
			err := do(ctx, pb.NewClusterClient(others[attempt%len(others)].lib.ActiveConnection()))
			if err != nil && doneSuffix != "" && strings.HasSuffix(err.Error(), doneSuffix) {
				return nil // An earlier attempt succeeded, but its response was lost.
			}
			return err
		}})
	}
	if err := change("update", "", func(ctx context.Context, c pb.ClusterClient) error {
		_, err := c.MemberUpdate(ctx, &pb.MemberUpdateRequest{ID: id, PeerURLs: urls})
		return err
	}); err != nil {
		return err
	}
	old.leaving.Store(true)
	if err := change("removal", "member not found", func(ctx context.Context, c pb.ClusterClient) error {
		_, err := c.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: id})
		return err
	}); err != nil {
		return err
	}
	if err := errors.Join(s.kill(old), os.RemoveAll(old.srv.DataDir())); err != nil {
		return err
	}
	if err := change("addition", "already exists", func(ctx context.Context, c pb.ClusterClient) error {
		_, err := c.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: urls, IsLearner: true})
		return err
	}); err != nil {
		return err
	}
	finding, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	id, initial, err := adminOf(others...).Find(finding, old.nextName(), s.peerURL(old))
	if err != nil {
		return err
	}
	if err := s.configure(old, initial, "existing"); err != nil {
		return err
	}
	if err := s.runInterrupted(ctx, s.restoreStage("first restore", old, func(ctx context.Context) error { return s.ensureRunning(ctx, old) })); err != nil {
		return err
	}
	return change("promotion", notLearner, func(ctx context.Context, c pb.ClusterClient) error {
		_, err := c.MemberPromote(ctx, &pb.MemberPromoteRequest{ID: id})
		return err
	})
}

// interruptMaintenance interrupts a compaction, a snapshot and a backup.
func interruptMaintenance(ctx context.Context, s *session, n int) error {
	m, err := s.leaderOrFollower(ctx, n)
	if err != nil {
		return err
	}
	at, err := s.compactableRevision(ctx)
	if err != nil {
		return err
	}
	s.recorder.requestedCompactRev.Store(at)
	stages := []*stage{
		{name: "compaction", member: m, do: func(ctx context.Context) error { return s.compact(ctx, m, at) }},
		{name: "snapshot", member: m, do: func(ctx context.Context) error { return s.snapshot(ctx, m) }},
	}
	if s.target == server.Pebbledash {
		stages = append(stages, &stage{name: "backup", member: m, do: func(ctx context.Context) error { return s.backup(ctx, m) }})
	}
	for _, st := range stages {
		if err := errors.Join(s.runInterrupted(ctx, st), s.ensureAllRunning(ctx)); err != nil {
			return err
		}
	}
	return nil
}

// compact sends a compaction request to m, and returns when m has deleted the old versions.
func (s *session) compact(ctx context.Context, m *member, at int64) error {
	_, err := pb.NewKVClient(m.lib.ActiveConnection()).Compact(ctx, &pb.CompactionRequest{Revision: at, Physical: true})
	if err != nil && strings.Contains(err.Error(), compactedText) {
		return nil // An earlier attempt succeeded, but its response was lost.
	}
	return err
}

// snapshot saves a snapshot of a member, and checks that it can be read.
func (s *session) snapshot(ctx context.Context, m *member) error {
	ctx, cancel := m.srv.WhileRunning(ctx)
	defer cancel()
	r, err := m.lib.Snapshot(ctx)
	if err != nil {
		return err
	}
	defer r.Close()
	path := filepath.Join(s.folder, "snapshot.db")
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	_, err = f.ReadFrom(r)
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if s.target != server.Pebbledash {
		return nil
	}
	// The file is complete, so its check must outlive the member.
	if out, err := exec.CommandContext(context.WithoutCancel(ctx), s.program, "snapshot", "status", path).CombinedOutput(); err != nil {
		s.Violation("cannot read a complete snapshot: %v: %s", err, out)
	}
	return nil
}

func (s *session) repository() string { return filepath.Join(s.folder, "repository") }

// backup adds a backup of a member to the session's repository.
func (s *session) backup(ctx context.Context, m *member) error {
	ctx, cancel := m.srv.WhileRunning(ctx)
	defer cancel()
	out, err := exec.CommandContext(ctx, s.program, "backup", "create", "--allow-unencrypted", "--full",
		"--repository="+s.repository(), "--endpoints="+s.clientURL(m)).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// verifyBackups runs "backup verify" on the session's repository.
func (s *session) verifyBackups(ctx context.Context) {
	if made, _ := filepath.Glob(filepath.Join(s.repository(), "backups", "*")); len(made) == 0 {
		return // No backup has been made.
	}
	out, err := exec.CommandContext(ctx, s.program, "backup", "verify", "--repository="+s.repository()).CombinedOutput()
	if err != nil {
		s.Violation("the backups are damaged: %v: %s", err, out)
	}
}

// compactionMargin is the number of recent revisions that are never compacted, so that reads of old revisions succeed.
const compactionMargin = 400

// compactableRevision waits until there is something to compact, and returns the revision to compact at. All
// session-long watches are at least compactionMargin revisions past that revision.
func (s *session) compactableRevision(ctx context.Context) (int64, error) {
	for {
		at := s.watchedRevision() - compactionMargin
		if at > s.recorder.requestedCompactRev.Load() {
			return at, nil
		}
		if err := s.await(ctx, s.recorder.AfterAnswers(100)); err != nil {
			return 0, err
		}
	}
}

// watchedRevision returns the newest revision that all session-long watches have reached.
func (s *session) watchedRevision() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	at := int64(math.MaxInt64)
	for _, l := range s.logs {
		if l.SessionLong {
			at = min(at, l.ResumeRev()-1)
		}
	}
	return at
}
