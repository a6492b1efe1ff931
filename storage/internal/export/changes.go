package export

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
	"github.com/pebbledash/pebbledash/storage/internal/bootstrap"
	"github.com/pebbledash/pebbledash/storage/internal/leasing"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// ErrDiverged means that a backup cannot be continued, because it does not match this cluster's past revisions. For
// example, the cluster was restored to an earlier state, or it no longer remembers the backup's revision.
var ErrDiverged = errors.New("pebbledash: the cluster's revisions have diverged from those in the backup")

// lineage identifies the source of a backup: a cluster and its sequence of revisions. The struct is stored as JSON in
// backup.Mark.Lineage, and is part of the file format.
type lineage struct {
	Cluster uint64          `json:"cluster"`
	Routes  string          `json:"routes"`
	Origin  json.RawMessage `json:"origin"`
	// Moment holds the backup's last timestamped revision and its time in Unix milliseconds. If the cluster later
	// reports a different time for this revision, the cluster has been rolled back.
	Moment [2]int64 `json:"moment"`
	// Voters lists the cluster's voters at the time of the backup. It is used to detect a later --force-new-cluster,
	// which removes all voters but one.
	Voters []uint64 `json:"voters,omitempty"`
	// Leases is the backup's position in the journal of lease changes. The next change set continues there.
	Leases leasing.Cursor `json:"leases"`
}

// mark returns the [backup.Mark] that identifies revision rev. If rev is compacted, it returns mvcc.ErrCompacted along
// with a Mark whose Sum is unset.
//
// journalPos is the position in the journal of lease changes at which the next backup will continue. The caller must
// read this position before choosing rev. Otherwise the next backup would miss the lease changes made in between.
//
// REQUIRES: rev is closed, and the caller keeps the databases open with [node.Env.Hold].
func (bk *Backups) mark(ctx context.Context, rev int64, journalPos leasing.Cursor) (backup.Mark, error) {
	mark := backup.Mark{Revision: rev}
	l := lineage{
		Cluster: bk.env.ID.ClusterID, Routes: bk.env.ID.Routes, Origin: bk.replicas.Origin.Encode(),
		Voters: bk.replicas.Core.Replicas().Voters, Leases: journalPos,
	}
	for _, s := range bk.replicas.Stores() {
		at, ok, err := s.MomentOf(rev)
		if err != nil {
			return mark, err
		}
		if ok && at.Revision > l.Moment[0] {
			l.Moment = [2]int64{at.Revision, at.Time.UnixMilli()}
		}
	}
	mark.Lineage = string(peerapi.Encode(l))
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

// checkMark returns ErrDiverged unless the mark identifies one of this cluster's revisions up to currentRev.
func (bk *Backups) checkMark(ctx context.Context, backupMark backup.Mark, currentRev int64) error {
	if backupMark.Revision > currentRev || backupMark.Revision < max(mvcc.FirstRevision, bk.replicas.Origin.Revision) {
		return ErrDiverged
	}
	localMark, err := bk.mark(ctx, backupMark.Revision, leasing.Cursor{})
	if errors.Is(err, mvcc.ErrCompacted) {
		localMark.Sum = backupMark.Sum
		err = nil
	}
	if err != nil {
		return err
	}
	var a, b lineage
	if json.Unmarshal([]byte(localMark.Lineage), &a) != nil || json.Unmarshal([]byte(backupMark.Lineage), &b) != nil ||
		localMark.Sum != backupMark.Sum || a.Cluster != b.Cluster || a.Routes != b.Routes || a.Moment != b.Moment ||
		bk.replicas.Origin.Admit(string(b.Origin)) != nil {
		return ErrDiverged
	}
	// Detect a restart with --force-new-cluster, which can lose writes that are already in the backup. The flag removes
	// all voters but one, so check whether most of the backup's voters are gone.
	if remainingVoters := slices.DeleteFunc(slices.Clone(b.Voters), bk.cfg.IsRemoved); 2*len(remainingVoters) < len(b.Voters) {
		return ErrDiverged
	}
	return nil
}

// openDelta opens a view of the changes in the revisions [from, to]. It also returns the compacted revision, below
// which the view may lack versions.
func (bk *Backups) openDelta(ctx context.Context, from, to int64) (d *mvcc.Delta, compacted int64, err error) {
	for ok := false; !ok; {
		if err := bk.replicas.FinishDeletes(ctx, to); err != nil {
			return nil, 0, err
		}
		if d, ok, err = mvcc.OpenDelta(ctx, bk.replicas.Stores(), from, to); err != nil {
			return nil, 0, err
		}
	}
	return d, bk.replicas.MaxCompacted(), nil
}

// CheckMark returns ErrDiverged unless mark identifies one of this cluster's revisions.
func (bk *Backups) CheckMark(ctx context.Context, mark backup.Mark) error {
	head, err := bk.cfg.ReadIndex(ctx)
	if err != nil {
		return err
	}
	return bk.env.WithDatabases(ctx, func(ctx context.Context) error { return bk.checkMark(ctx, mark, head) })
}

// WriteChanges writes a change set to out. The set covers all changes after the given mark, including every write
// acknowledged before the call. If some changes are compacted and allowGap is set, WriteChanges writes the versions
// that remain, and sets [backup.ChangesHead.Gap].
//
// WriteChanges returns mvcc.ErrCompacted if some changes are compacted and allowGap is false. It returns ErrDiverged if
// the mark does not match this cluster, and ErrIncompleteCopy while a migration lacks changes. In these cases, nothing is
// written.
func (bk *Backups) WriteChanges(ctx context.Context, after backup.Mark, allowGap bool, out io.Writer) error {
	for {
		// Only an incremental backup accepts a gap. A segment need not wait, because the next one follows soon.
		date, err := bk.beginDating(ctx, allowGap)
		if err != nil {
			return err
		}
		leases := bk.leases.Cursor()
		to, err := bk.cfg.ReadIndex(ctx)
		if err != nil {
			return err
		}
		head := backup.ChangesHead{After: after, To: backup.Mark{Revision: to}}
		if head.Time, head.Lag, err = bk.finishDating(ctx, date, after.Revision, to); err != nil {
			return err
		}
		err = bk.env.WithDatabases(ctx, func(ctx context.Context) error { return bk.writeChanges(ctx, head, leases, allowGap, out) })
		if !errors.Is(err, errCompactedDuringRead) {
			return err
		}
	}
}

// errCompactedDuringRead makes WriteChanges start again.
var errCompactedDuringRead = errors.New("member: the changes were compacted while they were being read")

func (bk *Backups) writeChanges(ctx context.Context, head backup.ChangesHead, leases leasing.Cursor, allowGap bool, out io.Writer) error {
	after := head.After.Revision
	to := head.To.Revision
	err := bk.checkMark(ctx, head.After, to)
	if err != nil {
		return err
	}
	floor, err := bk.checkCopied(to)
	if err != nil {
		return err
	}
	from := after + 1
	// The revisions below floor count as compacted, although a migration may compact them only after its snapshot's end.
	if head.Gap = from < max(bk.replicas.MaxCompacted(), floor); head.Gap {
		if !allowGap {
			return mvcc.ErrCompacted
		}
		from = 0
		defer bk.state.LimitCacheGrowth()()
	}
	if head.To, err = bk.mark(ctx, to, leases); errors.Is(err, mvcc.ErrCompacted) {
		return errCompactedDuringRead
	} else if err != nil {
		return err
	}
	d, compacted, err := bk.openDelta(ctx, from, to)
	if err != nil {
		return err
	}
	defer d.Close()
	head.Compacted = compacted
	if compacted > to || (!head.Gap && from < compacted) {
		return errCompactedDuringRead
	}
	// Read the timestamps of all revisions since the previous backup. Include compacted revisions, because the keys
	// written at those revisions may still exist.
	moments, err := bk.moments(after+1, to)
	if err != nil {
		return err
	}
	// Leases cannot be read at a revision, so read their current state. That state may include changes made after this
	// change set's last revision. The next change set repeats those changes, which is harmless.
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
			err = w.Version(&v, bk.leases.GrantedTTL(v.Head.Lease))
		}
	}
	if err = errors.Join(err, d.Err()); err != nil {
		return err
	}
	return w.Finish()
}

// moments returns the recorded times of the revisions in [from, to], sorted by revision.
func (bk *Backups) moments(from, to int64) (all []mvcc.Moment, err error) {
	for _, s := range bk.replicas.Stores() {
		groupMoments, err := s.Moments(from, math.MaxInt)
		if err != nil {
			return nil, err
		}
		all = append(all, slices.DeleteFunc(groupMoments, func(at mvcc.Moment) bool { return at.Revision < from || at.Revision > to })...)
	}
	slices.SortFunc(all, func(a, b mvcc.Moment) int { return cmp.Compare(a.Revision, b.Revision) })
	return all, nil
}

// backupState returns the leases, alarms, users and quotas for a change set. It sets head.AllLeases if the result lists all
// leases rather than just the changed ones.
func (bk *Backups) backupState(head *backup.ChangesHead) (*backup.State, error) {
	core := bk.replicas.Core.Store
	state := new(backup.State)
	var after lineage
	err := json.Unmarshal([]byte(head.After.Lineage), &after)
	if err == nil {
		state.Leases, head.AllLeases, err = bk.leases.ChangedSince(after.Leases)
	}
	if err != nil {
		return nil, err
	}
	for _, name := range []string{alarm.Table, auth.Table, snapshot.QuotasTable} {
		version, rows, err := core.Records(name)
		if err != nil {
			return nil, err
		}
		if version == 0 {
			continue
		}
		t := mvcc.Table{Name: name, Version: version}
		for _, key := range slices.Sorted(maps.Keys(rows)) {
			if bootstrap.KeepsRecord(name, key) {
				t.Rows = append(t.Rows, mvcc.RecordWrite{Key: key, Value: rows[key]})
			}
		}
		state.Tables = append(state.Tables, t)
	}
	return state, nil
}
