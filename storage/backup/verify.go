package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"sync/atomic"
	"syscall"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// VerifyResult is the result of Verify for one backup and the [Segment] files that follow it.
type VerifyResult struct {
	ID       string
	Revision int64
	// Rows counts the rows of all groups.
	Rows mvcc.Rows
	// Hash is the HashKV that the restored data would have after a compaction at Revision.
	Hash uint32
	// MatchesMemberHash is true if the restored data has the hash that the member reported at backup time.
	MatchesMemberHash bool
	// MatchesSegments is true if this backup matches the segments that lead up to it. To check this, Verify restores
	// the previous backup, applies the segments, and compares the result's hash with this backup's hash.
	MatchesSegments bool
	// Segments is the number of segments that were applied. ReachedRevision is the resulting revision.
	Segments        int
	ReachedRevision int64
	// Damage describes each problem that was found.
	Damage []string
	// Err is set if the check could not finish. It does not mean that the backup is damaged.
	Err error
}

// Check is one unit of work for [Repository.Verify]: restore a backup, and then apply the segments that follow it. A
// check stops at the next backup, or where revisions are missing.
type Check struct {
	Plan *Plan
	// next is the backup at which this check stops, or nil if the segments do not reach another backup.
	next *Manifest
	// hole describes the missing revisions that make this check stop early. It is nil if none are missing.
	hole *Hole
}

// Checks returns a Check for each backup with one of the given IDs, grouped by [Line].
func (c *Catalog) Checks(ids []string) (checks []Check) {
	for _, l := range c.Lines {
		for _, span := range l.Spans() {
			for i, s := range span.steps {
				if s.backup == nil || !slices.Contains(ids, s.backup.ID) {
					continue
				}
				var check Check
				last := len(span.steps) - 1
				rev := span.To.Revision
				if n := slices.IndexFunc(span.steps[i+1:], func(s step) bool { return s.backup != nil }); n >= 0 {
					last = i + n
					check.next = span.steps[i+1+n].backup
					rev = check.next.Revision
				} else {
					check.hole = l.HoleAfter(span)
				}
				check.Plan = span.plan(l, last, rev)
				checks = append(checks, check)
			}
		}
	}
	return checks
}

// ErrPruned means that a check could not finish, because its objects were removed meanwhile.
var ErrPruned = errors.New("the backup or its later changes were pruned during verification")

// Verify restores each backup into the scratch directory, checks its rows and its hash, and calls onResult. It returns
// an error only if ctx ends.
//
// If there is room beside s.Dir, Verify keeps the objects that several checks need there, and downloads each only once.
func (r *Repository) Verify(ctx context.Context, checks []Check, s Scratch, onResult func(VerifyResult)) error {
	// replayedHashes holds the hash that each backup is expected to have, by backup ID. The hash comes from restoring
	// the previous backup and applying the segments between the two.
	replayedHashes := map[string]uint32{}
	cache := newDownloadCache(r.store, checks, s)
	defer cache.drop()
	cached := &Repository{store: cache, key: r.key, clock: r.clock}
	if _, isLocal := r.store.(*directory); isLocal {
		cached = r
	}
	for _, c := range checks {
		v, err := cached.runCheck(ctx, c, s, replayedHashes)
		if isDiskFull(err) && cache.drop() {
			v, err = r.runCheck(ctx, c, s, replayedHashes)
		}
		cache.release(c.Plan)
		pruned := err != nil && r.wasPruned(ctx, v.ID, c.Plan.Segments...)
		if c.hole != nil && !pruned {
			v.Err = r.checkHole(ctx, c.hole, &v)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		switch {
		case pruned:
			v.Err = ErrPruned
		case errors.As(err, new(unreadableError)), isInterruption(err):
			v.Err = err
		case isDiskFull(err):
			v.Err = fmt.Errorf("the scratch directory is full (see --scratch-dir): %w", err)
		case errors.Is(err, syscall.EIO), errors.Is(err, syscall.EROFS), errors.Is(err, syscall.EMFILE), errors.Is(err, fs.ErrPermission):
			v.Err = fmt.Errorf("cannot restore into the scratch directory (see --scratch-dir): %w", err)
		case err != nil:
			v.Damage = append(v.Damage, err.Error())
		}
		onResult(v)
	}
	return nil
}

// runCheck restores and checks one backup and its segments. It adds the next backup's expected hash to replayedHashes.
func (r *Repository) runCheck(ctx context.Context, c Check, s Scratch, replayedHashes map[string]uint32) (VerifyResult, error) {
	m := c.Plan.Backup
	// The callback can outlive WithRestored. So it works on its own v and hashes, and publishes copies of v.
	v := VerifyResult{ID: m.ID, Revision: m.Revision}
	hashes := maps.Clone(replayedHashes)
	var published atomic.Pointer[VerifyResult]
	publish := func() {
		result := v
		result.Damage = slices.Clone(v.Damage)
		published.Store(&result)
	}
	publish()
	err := r.WithRestored(ctx, m.Plan(), s, func(restored *Restored) (err error) {
		defer publish()
		if err := v.checkBackup(ctx, restored, m, hashes); err != nil || len(c.Plan.Segments) == 0 {
			return err
		}
		publish()
		if err := restored.advance(ctx, c.Plan); err != nil {
			return err
		}
		v.Segments = len(c.Plan.Segments)
		v.ReachedRevision = c.Plan.Revision
		if c.next == nil {
			_, err = v.checkRows(ctx, restored)
		} else {
			hashes[c.next.ID], err = restored.Hash(ctx, c.next.Revision)
		}
		return err
	})
	if err == nil {
		maps.Copy(replayedHashes, hashes)
	}
	return *published.Load(), err
}

// wasPruned reports whether Prune has removed the backup with the given ID, or any of the segments. Readers do not lock
// an S3 bucket, so Prune can run during a check.
func (r *Repository) wasPruned(ctx context.Context, id string, segments ...Segment) bool {
	if ids, err := r.IDs(ctx); err != nil || !slices.Contains(ids, id) {
		return err == nil
	}
	now, err := r.Segments(ctx, "")
	if err != nil {
		return false
	}
	listed := map[string]bool{}
	for _, s := range now {
		listed[s.object()] = true
	}
	return slices.ContainsFunc(segments, func(s Segment) bool { return !listed[s.object()] })
}

// checkHole adds the hole h to v.Damage, unless the hole is expected. A hole is expected if a backup follows it and the
// cluster compacted the missing revisions before they were backed up. checkHole returns an error if it cannot determine
// the hole's cause.
func (r *Repository) checkHole(ctx context.Context, h *Hole, v *VerifyResult) error {
	var compacted int64
	err := r.readSegment(ctx, h.Next, func(changes *ChangesReader) error {
		compacted = changes.Head.Compacted
		return nil
	})
	// Prune removes segments from an S3 bucket concurrently, in any order. So a hole can appear while Prune runs.
	if errors.Is(err, fs.ErrNotExist) && r.wasPruned(ctx, v.ID, h.Next) {
		return ErrPruned
	}
	if h.Bridged && errors.As(err, new(unreadableError)) {
		return err
	}
	if err != nil || !h.Bridged || compacted < h.From.Revision {
		v.addDamage("%v", h)
	}
	return nil
}

func (v *VerifyResult) addDamage(format string, args ...any) {
	v.Damage = append(v.Damage, fmt.Sprintf(format, args...))
}

func (v *VerifyResult) checkBackup(
	ctx context.Context, restored *Restored, m *Manifest, replayed map[string]uint32,
) (err error) {
	if v.Rows, err = v.checkRows(ctx, restored); err != nil {
		return err
	}
	if v.Hash, err = restored.Hash(ctx, m.Revision); err != nil {
		return err
	}
	if want, ok := replayed[m.ID]; ok {
		if v.MatchesSegments = want == v.Hash; !v.MatchesSegments {
			v.addDamage("its hash is %d, but replaying the changes since the previous backup gives hash %d", v.Hash, want)
		}
	}
	if m.Hash == nil {
		return nil
	}
	got, err := restored.Hash(ctx, m.Hash.Compacted)
	if v.MatchesMemberHash = got == m.Hash.Sum; !v.MatchesMemberHash && err == nil {
		v.addDamage("the hash of the restored data (including old versions) is %d, but the member reported %d", got, m.Hash.Sum)
	}
	return err
}

// maxDamage limits the number of problems that are reported for one group.
const maxDamage = 20

func (v *VerifyResult) checkRows(ctx context.Context, restored *Restored) (all mvcc.Rows, err error) {
	stores, err := restored.stores()
	if err != nil {
		return all, err
	}
	routes := restored.restore.routes
	for i, g := range routes.Groups() {
		damaged := 0
		rows, err := stores[i].Verify(ctx, func(key []byte) bool { return routes.Of(key) == g.ID }, func(damage string) {
			if damaged++; damaged <= maxDamage {
				v.addDamage("group %s: %s", g.Name, damage)
			}
		})
		if numOmitted := damaged - maxDamage; numOmitted > 0 {
			v.addDamage("group %s: %d more problems are not shown", g.Name, numOmitted)
		}
		if err != nil {
			return all, fmt.Errorf("cannot verify group %q: %w", g.Name, err)
		}
		all.Keys += rows.Keys
		all.Versions += rows.Versions
		all.Leases += rows.Leases
		all.Bytes += rows.Bytes
	}
	return all, nil
}
