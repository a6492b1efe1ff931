package member

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// seenName is the name of the [engine.Note] that holds witness.seen as JSON. Older releases ignore the file.
const seenName = "SEEN"

// witness finds out whether a data directory was rolled back or emptied, which the directory itself cannot show. Each
// member tells the others how far its log is synced, and they remember it. A starting member ignores raft until it has
// compared its log with their memory.
type witness struct {
	*env
	backend    *backend
	network    *network
	membership *membership
	readiness  *readiness

	// opened describes the log at the start of this process.
	opened statement
	// unvouched is set while this member ignores raft.
	unvouched atomic.Bool
	// strangers holds the IDs of the peers that are known to have another past than this member remembers, or that
	// remember another past of this member.
	strangers sync.Map
	// repairs maps the ID of each peer that waits for its repair to its RepairStatus.
	repairs sync.Map
	// wake is notified when a peer has connected, or when the mark is worth telling at once.
	wake notifier

	mu sync.Mutex // guards the fields below; membership.mu may be taken while it is held
	// seen holds the newest mark that each peer has reported.
	seen map[uint64]raftlog.Mark
	// note is the open file SEEN, or nil before its first change.
	note *engine.Note
	// vouchers is the set of peers that have no objection to this member's log.
	vouchers map[uint64]bool
	// firstVouched is the time at which the first of them answered.
	firstVouched time.Time
}

// statement describes a member's log to a peer. Its JSON is part of the protocol between members.
type statement struct {
	raftlog.Mark
	// Last holds the last entry of each group. It is sent once on each connection.
	Last map[mvcc.GroupID]group.Fingerprint `json:"last,omitempty"`
}

// testimony is the answer to a statement. Its JSON is part of the protocol between members.
type testimony struct {
	// Seen is the caller's newest mark that the witness remembers, or nil.
	Seen *raftlog.Mark `json:"seen,omitempty"`
	// Own is the witness's own mark.
	Own       raftlog.Mark `json:"own"`
	HasLeader bool         `json:"has_leader"`
	// Disowned names a group in which the caller's last entry belongs to another past, or is 0.
	Disowned mvcc.GroupID `json:"disowned,omitempty"`
}

// isReborn reports whether a mark belongs to other files than the one seen earlier.
func isReborn(mark raftlog.Mark, seen *raftlog.Mark) bool {
	return seen != nil && mark.Born != 0 && mark.Born != seen.Born
}

// load reads the file SEEN. REQUIRES: the logs are open, and no peer is connected yet.
func (w *witness) load() {
	seen, err := w.backend.dir.readSeen()
	w.seen, w.vouchers = seen, map[uint64]bool{}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		w.cfg.Logger.Warn("cannot read what this member knew about the other members' logs; starting anew", "error", err)
	}
	w.opened.Last = w.lastEntries()
	// An unused log is the business of dataLossGuard.
	w.unvouched.Store(!w.cfg.ForceNewCluster && !w.backend.core.log.IsUnused())
}

func (w *witness) lastEntries() map[mvcc.GroupID]group.Fingerprint {
	last := map[mvcc.GroupID]group.Fingerprint{}
	for _, r := range w.backend.replicas {
		last[r.id] = r.log.LastEntry()
	}
	return last
}

// readSeen reads the file SEEN. It returns a map even on an error.
func (d *DataDir) readSeen() (map[uint64]raftlog.Mark, error) {
	seen := map[uint64]raftlog.Mark{}
	content, err := engine.ReadNote(d.fs, d.path(seenName))
	if err == nil {
		err = json.Unmarshal(content, &seen)
	}
	return seen, err
}

func (w *witness) isStranger(id uint64) bool {
	_, ok := w.strangers.Load(id)
	return ok
}

func (w *witness) markOf(id uint64) *raftlog.Mark {
	w.mu.Lock()
	defer w.mu.Unlock()
	if mark, ok := w.seen[id]; ok {
		return &mark
	}
	return nil
}

// serve remembers a peer's mark, unless it contradicts an earlier one.
func (w *witness) serve(ctx context.Context, from uint64, payload []byte) ([]byte, error) {
	var s statement
	if err := json.Unmarshal(payload, &s); err != nil {
		return nil, err
	}
	// A member that has never served may still be emptied, to correct its flags.
	if info, _ := findMember(w.membership.list(), from); hasServed(info) {
		if err := w.remember(from, s.Mark); err != nil {
			w.cfg.Logger.Warn("cannot store how far another member's log is", "error", err)
		}
	}
	t := testimony{Seen: w.markOf(from), Own: w.backend.mark(), HasLeader: w.backend.core.Status().Leader != 0}
	for _, r := range w.backend.replicas {
		if r.Disowns(ctx, s.Last[r.ID()]) {
			t.Disowned = r.ID()
		}
	}
	return mustJSON(t), nil
}

func (w *witness) remember(id uint64, mark raftlog.Mark) (err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	seen, isKnown := w.seen[id]
	if isKnown && (isReborn(mark, &seen) || !seen.Before(mark)) {
		return nil
	}
	mark.Born = cmp.Or(mark.Born, seen.Born)
	w.seen[id] = mark
	maps.DeleteFunc(w.seen, func(id uint64, _ raftlog.Mark) bool { return w.membership.isRemoved(id) })
	if w.note == nil {
		if w.note, err = engine.OpenNote(w.cfg.FS, w.backend.dir.path(seenName)); err != nil {
			return err
		}
	}
	return w.note.Write(mustJSON(w.seen))
}

// close syncs and closes the file SEEN. REQUIRES: the connections are closed.
func (w *witness) close() error {
	if w.note == nil {
		return nil
	}
	return errors.Join(w.note.Sync(), w.note.Close())
}

// loop keeps in touch with each peer.
func (w *witness) loop(ctx context.Context) {
	attended := map[uint64]bool{w.id.MemberID: true}
	for {
		changed, woken := w.membership.changed.wait(), w.wake.wait()
		// The list lacks a leader that joined while this member was down.
		ids := w.network.connectedMembers()
		for _, i := range w.membership.list() {
			ids = append(ids, i.ID)
		}
		for _, id := range ids {
			if !attended[id] {
				attended[id] = true
				w.run(func(ctx context.Context) { w.attend(ctx, id) })
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-woken:
		}
	}
}

// contact holds the state of the exchanges with one peer.
type contact struct {
	id uint64
	// connected is the start of the connection of the last exchange, and exchanged is the time of that exchange.
	connected, exchanged time.Time
	// hasCompared is set once the peer has been told witness.opened.
	hasCompared bool
	// agreed is set if the peer had no objection in the last exchange.
	agreed bool
	// isReborn is set if the peer has other files than it had before.
	isReborn bool
	// told is the newest mark that the peer is known to have.
	told raftlog.Mark
	// reminded is the time of the last log line about the peer.
	reminded time.Time
}

// summonTicks is the number of ticks between two attempts to summon a peer.
const summonTicks = 3

// attend exchanges marks with a peer while it is connected, and summons it while it is not.
func (w *witness) attend(ctx context.Context, id uint64) {
	c := &contact{id: id}
	for isUrgent := true; ctx.Err() == nil && !w.membership.isRefused(id); {
		woken := w.wake.wait()
		isConnected, since := w.network.peers.HasConnection(id), w.network.connectedSince(id)
		isDue := c.told != w.backend.mark() && (isUrgent || w.cfg.Clock.Since(c.exchanged) >= w.cfg.electionTimeout())
		if isConnected && (isDue || !since.Equal(c.connected) || w.unvouched.Load()) {
			wasFirst := !c.hasCompared
			if w.exchange(ctx, c, !since.Equal(c.connected)) == nil {
				c.connected, c.exchanged = since, w.cfg.Clock.Now()
				if isUrgent = wasFirst; isUrgent {
					continue
				}
			}
		}
		if isConnected && !w.isStranger(id) {
			w.repairs.Delete(id)
		} else {
			w.summon(ctx, c)
		}
		_ = w.await(ctx, woken, summonTicks*w.cfg.TickInterval)
		isUrgent = w.wake.wait() != woken
	}
}

// exchange tells a peer this member's mark, and judges its answer.
func (w *witness) exchange(ctx context.Context, c *contact, isNewConnection bool) error {
	// Begin with the mark of the start. This process may have written enough to hide that the log was set back.
	s := w.opened
	if c.hasCompared {
		if s = (statement{Mark: w.backend.mark()}); isNewConnection {
			s.Last = w.lastEntries()
		}
	}
	mark := s.Mark
	ctx, cancel := w.withRequestTimeout(ctx)
	defer cancel()
	var t testimony
	switch reply, err := w.network.peers.Call(ctx, c.id, methodWitness, mustJSON(s)); {
	case errors.As(err, new(*peer.RemoteError)):
		t = testimony{Seen: &mark, HasLeader: true} // An older release remembers nothing.
	case err != nil:
		return err
	default:
		if err := json.Unmarshal(reply, &t); err != nil {
			return err
		}
	}
	wasFirst, hadAgreed := !c.hasCompared, c.agreed
	c.hasCompared, c.agreed = true, false
	if t.Seen != nil {
		c.told = mark
	}
	if c.isReborn = isReborn(t.Own, w.markOf(c.id)); c.isReborn || isReborn(mark, t.Seen) {
		w.strangers.Store(c.id, true)
		return nil
	}
	w.strangers.Delete(c.id)
	switch {
	case t.Disowned != 0:
		w.fail(fmt.Errorf("%w: member %s leads group %d, and has forgotten entry %d and used its term again",
			group.ErrLeaderForgot, FormatID(c.id), t.Disowned, s.Last[t.Disowned].Index))
	case t.Seen == nil || !mark.Before(*t.Seen):
		c.agreed = true
		w.vouch(c.id, t.HasLeader)
	case hadAgreed || !w.readiness.isReady():
		w.fail(fmt.Errorf("%w: member %s has seen a newer raft log of this member", group.ErrForgot, FormatID(c.id)))
	case wasFirst:
		// Stopping would not undo this member's votes, and it has caught up since.
		w.cfg.Logger.Error("this member's data directory was rolled back while another member was away; that member stops if writes were lost",
			"member", FormatID(c.id))
	}
	return nil
}

// vouch notes that a peer has no objection. One such peer is enough if the cluster has a leader without this member.
// Otherwise the other peers get an election timeout to answer.
func (w *witness) vouch(id uint64, hasLeader bool) {
	w.mu.Lock()
	w.vouchers[id] = true
	isUnanimous := !slices.ContainsFunc(voters(w.membership.list()), func(i Info) bool { return i.ID != w.id.MemberID && !w.vouchers[i.ID] })
	if w.firstVouched.IsZero() {
		w.firstVouched = w.cfg.Clock.Now()
	}
	isLate := w.cfg.Clock.Since(w.firstVouched) >= w.cfg.electionTimeout()
	w.mu.Unlock()
	if (hasLeader || isUnanimous || isLate) && w.unvouched.Swap(false) {
		// Advance the mark, so that the peers can tell this start from the last one.
		if err := w.backend.logs.Write(nil, true); err != nil {
			w.fail(err)
		}
		w.wake.notify()
	}
}
