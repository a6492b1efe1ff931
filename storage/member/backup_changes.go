package member

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"math"
	"slices"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// ErrDiverged means that a backup's last revision (its [backup.Mark]) does not match this cluster's revisions. For
// example, the cluster may have been restored since the backup. ErrDiverged is also returned if that revision is too
// old to be compared.
var ErrDiverged = errors.New("pebbledash: the cluster's revisions have diverged from those in the backup")

// lineage identifies the cluster, and the sequence of revisions, that a backup was taken from. Its JSON is stored in
// backup.Mark.Lineage, and is part of the file format.
type lineage struct {
	Cluster uint64          `json:"cluster"`
	Routes  string          `json:"routes"`
	Origin  json.RawMessage `json:"origin"`
	// Moment holds two values: the newest timestamped revision up to the Mark's revision, and that timestamp in Unix
	// milliseconds.
	//
	// Two clusters that were restored from one backup use the same revision numbers, but at different times. The same
	// is true of one cluster before and after a rollback. The timestamp tells such revisions apart, even after a
	// compaction.
	Moment [2]int64 `json:"moment"`
	// Voters lists the cluster's voters when the [backup.Mark] was made. It lets checkMark detect a later use of
	// --force-new-cluster.
	Voters []uint64 `json:"voters,omitempty"`
	// Leases is the position in the [leaseJournal] at which the next change set continues. Unlike the other fields, it
	// does not identify the cluster, so checkMark ignores it.
	Leases leaseCursor `json:"leases"`
}

// mark returns the [backup.Mark] that identifies rev in this cluster's sequence of revisions. If rev is compacted, it
// returns mvcc.ErrCompacted and a Mark without a checksum.
//
// The Mark also stores journalPos, a position in the [leaseJournal]. The next change set lists only the lease changes
// after that position.
//
// REQUIRES: the caller got journalPos before it chose rev. Otherwise the next change set could miss lease changes made
// after rev.
//
// REQUIRES: all groups have applied their changes up to rev.
//
// REQUIRES: the caller keeps the databases open with [env.hold].
func (bk *backups) mark(ctx context.Context, rev int64, journalPos leaseCursor) (backup.Mark, error) {
	mark := backup.Mark{Revision: rev}
	l := lineage{
		Cluster: bk.id.ClusterID, Routes: bk.id.Routes, Origin: bk.backend.origin.encode(),
		Voters: bk.backend.core.Replicas().Voters, Leases: journalPos,
	}
	for _, s := range bk.backend.stores() {
		at, ok, err := s.MomentOf(rev)
		if err != nil {
			return mark, err
		}
		if ok && at.Revision > l.Moment[0] {
			l.Moment = [2]int64{at.Revision, at.Time.UnixMilli()}
		}
	}
	text, err := json.Marshal(l)
	if err != nil {
		return mark, err
	}
	mark.Lineage = string(text)
	d, compacted, err := bk.openDelta(ctx, rev, rev)
	if err != nil {
		return mark, err
	}
	defer d.Close()
	if rev < compacted {
		return mark, mvcc.ErrCompacted
	}
	if !d.Next() {
		return mark, d.Err()
	}
	var v mvcc.Version
	err = d.Read(&v)
	mark.Sum = backup.ChangeSum(&v)
	return mark, err
}

// checkMark checks that this cluster created the revision that the given [backup.Mark] identifies. That revision must
// not exceed currentRev. If the check fails, checkMark returns ErrDiverged.
func (bk *backups) checkMark(ctx context.Context, theirs backup.Mark, currentRev int64) error {
	if theirs.Revision > currentRev || theirs.Revision < max(mvcc.FirstRevision, bk.backend.origin.Revision) {
		return ErrDiverged
	}
	ours, err := bk.mark(ctx, theirs.Revision, leaseCursor{})
	if errors.Is(err, mvcc.ErrCompacted) {
		ours.Sum, err = theirs.Sum, nil
	}
	if err != nil {
		return err
	}
	var a, b lineage
	if json.Unmarshal([]byte(ours.Lineage), &a) != nil || json.Unmarshal([]byte(theirs.Lineage), &b) != nil ||
		ours.Sum != theirs.Sum || a.Cluster != b.Cluster || a.Routes != b.Routes || a.Moment != b.Moment ||
		bk.backend.origin.admit(string(b.Origin)) != nil {
		return ErrDiverged
	}
	// --force-new-cluster removes all other voters, and may lose changes that the backup already has. If more than half
	// of the Mark's voters have been removed, assume that this flag was used.
	if left := slices.DeleteFunc(slices.Clone(b.Voters), bk.membership.isRemoved); 2*len(left) < len(b.Voters) {
		return ErrDiverged
	}
	return nil
}

// openDelta opens a view of the changes in the revisions [from, to]. It also returns the revision of the last
// compaction. The view may lack versions from before that compaction.
func (bk *backups) openDelta(ctx context.Context, from, to int64) (d *mvcc.Delta, compacted int64, err error) {
	for ok := false; !ok; {
		if err := bk.backend.finishDeletes(ctx, to); err != nil {
			return nil, 0, err
		}
		if d, ok, err = mvcc.OpenDelta(ctx, bk.backend.stores(), from, to); err != nil {
			return nil, 0, err
		}
	}
	return d, bk.backend.maxCompacted(), nil
}

// CheckMark checks that this cluster created the revision that a [backup.Mark] identifies. Otherwise it returns
// ErrDiverged, as can happen after the cluster is restored from a backup.
func (m *Member) CheckMark(ctx context.Context, mark backup.Mark) error {
	head, err := m.ReadIndex(ctx)
	if err != nil {
		return err
	}
	return m.withDatabases(ctx, func(ctx context.Context) error { return m.backups.checkMark(ctx, mark, head) })
}

// WriteChanges writes the changes since the given [backup.Mark] to out. They include every write acknowledged before
// the call.
//
// It returns ErrDiverged if the Mark does not match this cluster's revisions, and mvcc.ErrCompacted if some of the
// changes have been compacted. In both cases it has written nothing.
//
// With allowGap, a compaction is no error. WriteChanges then writes the versions that have survived the compaction, and
// sets [backup.ChangesHead.Gap].
func (m *Member) WriteChanges(ctx context.Context, after backup.Mark, allowGap bool, out io.Writer) error {
	for {
		leases := m.backups.leases.journal.cursor()
		to, err := m.ReadIndex(ctx)
		if err != nil {
			return err
		}
		head := backup.ChangesHead{After: after, To: backup.Mark{Revision: to}, Time: m.cfg.Clock.Now().UTC()}
		err = m.withDatabases(ctx, func(ctx context.Context) error { return m.backups.writeChanges(ctx, head, leases, allowGap, out) })
		if !errors.Is(err, errCompactedMeanwhile) {
			return err
		}
	}
}

// errCompactedMeanwhile makes WriteChanges start again.
var errCompactedMeanwhile = errors.New("member: the changes were compacted while they were being read")

func (bk *backups) writeChanges(ctx context.Context, head backup.ChangesHead, leases leaseCursor, allowGap bool, out io.Writer) error {
	after, to := head.After.Revision, head.To.Revision
	err := bk.checkMark(ctx, head.After, to)
	if err != nil {
		return err
	}
	from := after + 1
	if head.Gap = from < bk.backend.maxCompacted(); head.Gap {
		if !allowGap {
			return mvcc.ErrCompacted
		}
		from = 0
		defer bk.backend.cache.LimitGrowth()()
	}
	if head.To, err = bk.mark(ctx, to, leases); errors.Is(err, mvcc.ErrCompacted) {
		return errCompactedMeanwhile
	} else if err != nil {
		return err
	}
	d, compacted, err := bk.openDelta(ctx, from, to)
	if err != nil {
		return err
	}
	defer d.Close()
	if head.Compacted = compacted; compacted > to || !head.Gap && from < compacted {
		return errCompactedMeanwhile
	}
	// Read the timestamps of compacted revisions too. A key's current version may have been written at a compacted
	// revision.
	moments, err := bk.moments(after+1, to)
	if err != nil {
		return err
	}
	// Leases have no revisions, so this change set may include lease changes that are newer than head.To. The next set
	// repeats them. That is harmless, because applying a lease change is idempotent.
	state, err := bk.backupState(&head)
	if err != nil {
		return err
	}
	w, err := backup.NewChangesWriter(out, head, state, moments)
	var v mvcc.Version
	for err == nil && d.Next() {
		if d.Revision().Main <= after {
			err = w.AddKept(d.Revision())
		} else if err = d.Read(&v); err == nil {
			err = w.Version(&v, bk.leases.grantedTTL(v.Head.Lease))
		}
	}
	if err = errors.Join(err, d.Err()); err != nil {
		return err
	}
	return w.Finish()
}

// moments returns the known times of the revisions [from, to], in order.
func (bk *backups) moments(from, to int64) (all []mvcc.Moment, err error) {
	for _, s := range bk.backend.stores() {
		some, err := s.Moments(from, math.MaxInt)
		if err != nil {
			return nil, err
		}
		all = append(all, slices.DeleteFunc(some, func(at mvcc.Moment) bool { return at.Revision < from || at.Revision > to })...)
	}
	slices.SortFunc(all, func(a, b mvcc.Moment) int { return cmp.Compare(a.Revision, b.Revision) })
	return all, nil
}

// backupState returns the leases and the cluster data, such as users, that go into a change set. It sets head.AllLeases
// if the result lists all leases, rather than only the changed ones.
func (bk *backups) backupState(head *backup.ChangesHead) (*backup.State, error) {
	core, state := bk.backend.stores()[0], new(backup.State)
	var after lineage
	err := json.Unmarshal([]byte(head.After.Lineage), &after)
	if err == nil {
		state.Leases, head.AllLeases, err = bk.leases.changedSince(after.Leases)
	}
	if err != nil {
		return nil, err
	}
	for _, name := range []string{alarm.Table, auth.Table} {
		version, rows, err := core.Records(name)
		if err != nil {
			return nil, err
		}
		if version == 0 {
			continue
		}
		t := mvcc.Table{Name: name, Version: version}
		for _, key := range slices.Sorted(maps.Keys(rows)) {
			if isRestored(name, key) {
				t.Rows = append(t.Rows, mvcc.RecordWrite{Key: key, Value: rows[key]})
			}
		}
		state.Tables = append(state.Tables, t)
	}
	return state, nil
}
