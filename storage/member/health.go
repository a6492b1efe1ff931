package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const (
	// maxLag is the maximum number of committed but unapplied entries in a healthy group, as in etcd.
	maxLag = 5000
	// minFreeBytes is the free disk space needed to write the log and flush the state.
	minFreeBytes = 64 << 20
	// stallElectionTimeouts is how long pending work may stall before a health check fails. The unit is election
	// timeouts.
	stallElectionTimeouts = 3
)

// health detects when a group or the closed revision stops advancing.
type health struct {
	*env
	backend  *backend
	promises *promises

	// applyStalls and commitStalls have one counter per group. The counters measure how long the group has been
	// stuck applying or committing log entries.
	applyStalls, commitStalls []stallCounter
	// closedRevStall measures how long the closed revision has been stuck.
	closedRevStall stallCounter
}

// Check is one health check of the member.
type Check struct {
	Name string
	// Run returns an error if the check fails. It may be called concurrently.
	Run func(context.Context) error
}

// Alive is a liveness probe: it checks that the given key can be read from the local state. It needs no quorum, and
// works while a raft snapshot is being installed.
func (m *Member) Alive(key []byte) error {
	_, err := heldReader{m.backend.space, m.env}.Get(key, m.backend.line.CompleteRevision(m.backend.groups))
	if errors.Is(err, mvcc.ErrCompacted) {
		return nil // Not a failure: this can happen if a raft snapshot is installed during the read.
	}
	return err
}

// Checks returns the health checks: one per group, one for the closed revision, one for the disk, and one for
// repairs. The list never changes.
func (m *Member) Checks() []Check {
	return append(m.health.checks(), Check{"repair", m.recovery.Check})
}

func (hl *health) checks() []Check {
	var checks []Check
	for i, r := range hl.backend.replicas {
		checks = append(checks, Check{"group_" + r.name, func(context.Context) error {
			s := r.Status()
			err := hl.groupProblem(s.Leader, s.Commit, r.AppliedIndex(), hl.stalledFor(&hl.applyStalls[i]))
			if err == nil {
				err = hl.proposalProblem(r.InFlight(), hl.stalledFor(&hl.commitStalls[i]))
			}
			return err
		}})
	}
	return append(checks,
		Check{"closed_revision", func(context.Context) error {
			return hl.closedProblem(hl.backend.line.Closed(), hl.knownRevision(), hl.stalledFor(&hl.closedRevStall))
		}},
		Check{"disk", func(context.Context) error { return hl.diskProblem() }},
	)
}

// IsFollowing reports whether this member receives the changes of all groups. If it does not, its watches go stale.
func (m *Member) IsFollowing() bool {
	hl := m.health
	isStuck := hl.backend.line.Closed() < hl.promises.closed() && hl.stalledFor(&hl.closedRevStall) >= hl.stallTimeout()
	return !isStuck && !slices.ContainsFunc(hl.backend.replicas, func(r *replica) bool { return r.Status().Leader == 0 })
}

// knownRevision returns the greatest revision that this member has heard of.
func (hl *health) knownRevision() int64 { return max(hl.backend.line.Current(), hl.promises.closed()) }

func (hl *health) groupProblem(leader, committed, applied uint64, stalled time.Duration) error {
	switch lag := committed - min(committed, applied); {
	case leader == 0:
		return errors.New("no leader is known")
	case lag > maxLag:
		return fmt.Errorf("this replica is %d entries behind: the applied index is %d, but the commit index is %d", lag, applied, committed)
	case lag > 0 && stalled >= hl.stallTimeout():
		return fmt.Errorf("nothing was applied for %v: the applied index is %d, but the commit index is %d", stalled, applied, committed)
	}
	return nil
}

// proposalProblem returns an error if a group has pending proposals, but has not committed anything for too long.
func (hl *health) proposalProblem(inFlight int64, stalled time.Duration) error {
	if inFlight > 0 && stalled >= hl.stallTimeout() {
		return fmt.Errorf("nothing was committed for %v, although %d proposals are pending", stalled, inFlight)
	}
	return nil
}

func (hl *health) closedProblem(closed, current int64, stalled time.Duration) error {
	if closed < current && stalled >= hl.stallTimeout() {
		return fmt.Errorf("this member has been stuck at revision %d for %v; the current revision is %d", closed, stalled, current)
	}
	return nil
}

func (hl *health) diskProblem() error {
	if stalled := hl.backend.writer.CurrentWriteDuration(); stalled >= hl.cfg.electionTimeout() {
		return fmt.Errorf("a write to the raft log has been stalled for %v", stalled)
	}
	err := hl.spaceProblem(hl.cfg.Dir)
	if wal := hl.backend.dir.SeparateLogDir(); err == nil && wal != "" {
		if err = hl.spaceProblem(wal); err != nil {
			err = fmt.Errorf("--wal-dir: %w", err)
		}
	}
	return err
}

func (hl *health) spaceProblem(dir string) error {
	left, total, known, err := engine.SpaceLeft(hl.cfg.FS, dir)
	switch {
	case err != nil:
		return fmt.Errorf("cannot determine the free disk space: %w", err)
	case known && left < minFreeBytes:
		return fmt.Errorf("the file system is almost full: %d MiB of %d MiB are left", left>>20, total>>20)
	}
	return nil
}

func (hl *health) stallTimeout() time.Duration {
	return stallElectionTimeouts * hl.cfg.electionTimeout()
}

// stallCounter counts the consecutive ticks in which pending work makes no progress.
type stallCounter struct {
	// lastPos is the monitored position, such as an applied index, at the previous tick. Only stallCounter.observe
	// accesses it.
	lastPos uint64
	ticks   atomic.Int64
}

func (s *stallCounter) observe(at, goal uint64) {
	if at != s.lastPos || at >= goal {
		s.ticks.Store(0)
	} else {
		s.ticks.Add(1)
	}
	s.lastPos = at
}

func (hl *health) stalledFor(s *stallCounter) time.Duration {
	return time.Duration(s.ticks.Load()) * hl.cfg.TickInterval
}

// tick checks whether the groups and the closed revision are advancing. It updates each [stallCounter].
func (hl *health) tick() {
	for i, r := range hl.backend.replicas {
		applied := r.AppliedIndex()
		hl.applyStalls[i].observe(applied, r.Status().Commit)
		hl.commitStalls[i].observe(applied, applied+uint64(min(r.InFlight(), 1)))
	}
	hl.closedRevStall.observe(uint64(hl.backend.line.Closed()), uint64(hl.knownRevision()))
}
