package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"
)

// PruneResult is the result of Prune.
type PruneResult struct {
	// Removed are the IDs of the removed backups.
	Removed []string
	// Files counts the removed backup files and [Segment] files, and Bytes is their total size.
	Files int
	Bytes int64
}

// DefaultOtherLines is the usual value of [PruneOptions.OtherLines].
const DefaultOtherLines = 7 * 24 * time.Hour

// PruneOptions configures [Repository.PruneWith].
type PruneOptions struct {
	// Retention is applied to each cluster's backups separately. It may be zero if something is discarded.
	Retention Retention
	// OtherLines is how long a line must go without a backup before a later line counts as its replacement. Lines that
	// overlap in time never replace each other, and a cluster that was founded empty replaces no other cluster's.
	OtherLines time.Duration
	// Line, if set, restricts the retention rule to that line and the lines that it has replaced.
	Line string
	// Discard names a line to remove completely.
	Discard string
	// DiscardUnreadable removes the backups whose manifests are damaged or need another key. Without it, such a backup
	// prevents all pruning.
	DiscardUnreadable bool
	// DryRun only reports what would be removed.
	DryRun bool
}

// Prune removes the backups that the rule does not keep. It then removes the files and segments that are no longer
// needed. If it is interrupted, the next Prune completes the work.
//
// It is safe to run Prune while other processes create backups. This holds even if Prune's lock expires midway.
func (r *Repository) Prune(ctx context.Context, rule Retention) (PruneResult, error) {
	return r.PruneWith(ctx, PruneOptions{Retention: rule})
}

// PruneWith is like Prune, but has options for a repository with several lines.
func (r *Repository) PruneWith(ctx context.Context, opts PruneOptions) (p PruneResult, err error) {
	rule := opts.Retention
	if min(rule.Last, rule.Hourly, rule.Daily, rule.Weekly) < 0 || min(rule.Within, opts.OtherLines) < 0 || (rule == (Retention{}) && opts.Discard == "" && !opts.DiscardUnreadable) {
		return p, errors.New("the --keep flags must not be negative, and at least one must be positive")
	}
	// If this process stalls, its lock on a bucket can expire, and another process can start a backup while Prune is
	// deleting. To protect that concurrent backup, Prune follows three rules (see TestFrozenPrune):
	//
	//  1. Delete only files that existed before Prune took the lock, so that the concurrent backup's uploads are safe.
	//  2. Keep each cluster's last finished backup, because the concurrent backup may reuse its files.
	//  3. Keep the files that interrupted backups have left behind since the last finished backup, because the
	//     concurrent backup may reuse them.
	c, unneeded, lock, err := r.listAndLock(ctx, opts.DryRun)
	if err != nil {
		return p, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	remove := func(names []string) error {
		if opts.DryRun {
			return nil
		}
		return r.remove(ctx, lock, names)
	}
	kept, err := c.selectKept(opts, unneeded)
	if err != nil {
		return p, fmt.Errorf("nothing was removed: %w", err)
	}
	ownNames := ownNamesPattern()
	maps.DeleteFunc(unneeded, func(name string, _ Object) bool { return !ownNames.MatchString(name) || c.isAfterNewestBackup(name) })
	var removed, manifests []string
	for _, id := range c.IDs {
		if _, ok := kept[id]; !ok && ownNames.MatchString(manifestName(id)) {
			removed = append(removed, id)
			manifests = append(manifests, manifestName(id))
		}
	}
	for _, m := range c.Backups {
		if _, ok := kept[m.ID]; ok {
			for _, f := range m.allFiles() {
				delete(unneeded, f.object())
			}
		}
	}
	expired, orphans := c.unneededSegments(kept)
	// Remove the expired segments before removing any backup, and start with the newest segment. In this order, an
	// interrupted Prune only shortens a span. It leaves no hole that Verify would report (see TestPartialPrune).
	var segments []string
	var segmentBytes int64
	for _, s := range slices.Backward(expired) {
		segments = append(segments, s.object())
		segmentBytes += s.Size
	}
	if err := remove(segments); err != nil {
		return p, err
	}
	p.Files = len(segments)
	p.Bytes = segmentBytes
	// Remove the orphaned segments only after the backups. If a backup outlived its segments, a restore to the end of
	// its line could silently stop early.
	for _, s := range orphans {
		unneeded[s.object()] = Object{Size: s.Size}
	}
	// Durably remove the manifests first. Otherwise a power failure could leave a manifest whose files are gone.
	if err := remove(manifests); err != nil {
		return p, err
	}
	p.Removed = removed
	// Begin with the oldest files, because a write-once bucket may still protect the recent ones.
	files := slices.Sorted(maps.Keys(unneeded))
	slices.SortStableFunc(files, func(a, b string) int { return unneeded[a].Modified.Compare(unneeded[b].Modified) })
	if err := remove(files); err != nil {
		return p, err
	}
	for _, o := range unneeded {
		p.Files++
		p.Bytes += o.Size
	}
	if opts.DryRun {
		return p, nil
	}
	records, err := c.expiredRehearsals(ctx)
	if err != nil {
		return p, err
	}
	if err := r.remove(ctx, lock, records); err != nil {
		return p, err
	}
	return p, r.writeError(r.store.Clean(ctx))
}

// selectKept is like [Retention.keeps], but treats each cluster separately.
func (c *Catalog) selectKept(opts PruneOptions, stored map[string]Object) (map[string]bool, error) {
	if err := c.checkPrunable(opts.DiscardUnreadable); err != nil {
		return nil, err
	}
	if opts.Discard != "" {
		if _, err := c.lines(opts.Discard); err != nil {
			return nil, err
		}
		if len(c.Lines) == 1 {
			return nil, fmt.Errorf("line %s is the only one in the repository", opts.Discard)
		}
		c = c.without(opts.Discard)
	}
	kept := map[string]bool{}
	for i, s := range c.successions(opts.OtherLines, opts.OtherLines) {
		// If the newest backup is incomplete, the older ones may be the only ones that can be restored.
		newest := s.Backups[len(s.Backups)-1]
		err := c.repository.checkListed(stored, newest.allFiles()...)
		switch isSelected := opts.Retention != (Retention{}) && (opts.Line == "" || s.line(opts.Line) != nil); {
		case isSelected && err == nil:
			maps.Copy(kept, opts.Retention.keeps(s))
		case isSelected && (i == 0 || opts.Line != ""):
			return nil, fmt.Errorf("the newest backup, %s, is incomplete: %w; run \"pebbledash backup create\" first", newest.ID, err)
		default:
			for _, m := range s.Backups {
				kept[m.ID] = true
			}
		}
	}
	return kept, nil
}

// listAndLock lists the stored files, reads the catalog, and then locks the repository for a Prune. It returns ErrInUse
// if a backup was added or removed in the meantime.
func (r *Repository) listAndLock(ctx context.Context, isDryRun bool) (c *Catalog, stored map[string]Object, lock Lock, err error) {
	before, err := r.IDs(ctx)
	if err == nil {
		stored, err = r.storedFiles(ctx)
	}
	if err == nil {
		c, err = r.Catalog(ctx)
	}
	if err == nil && isDryRun {
		lock, err = r.Lock(ctx, ToRead)
	} else if err == nil {
		lock, err = r.Lock(ctx, ToPrune)
	}
	if err != nil {
		return nil, nil, nil, err
	}
	after, err := r.IDs(ctx)
	if err == nil && (!slices.Equal(before, after) || (c.vanishedErr == nil && !slices.Equal(before, c.IDs))) {
		err = fmt.Errorf("repository %s: %w: another process has just added or removed a backup; try again", r, ErrInUse)
	}
	if err != nil {
		return nil, nil, nil, errors.Join(err, lock.Close())
	}
	return c, stored, lock, nil
}

// isAfterNewestBackup reports whether the named file was written after the newest backup was added. A backup in
// progress may need such a file.
func (c *Catalog) isAfterNewestBackup(name string) bool {
	_, generation, ok := strings.Cut(name, generationSeparator)
	return ok && (len(c.Backups) == 0 || generation >= c.Backups[len(c.Backups)-1].ID)
}

// checkPrunable returns an error if a Prune might remove something that is needed.
func (c *Catalog) checkPrunable(discardUnreadable bool) error {
	if c.vanishedErr != nil {
		// A manifest appeared in the listing, but reading it returned "not found". The failure may be temporary, so
		// stop rather than delete that backup's files as unused.
		return c.vanishedErr
	}
	ownNames := ownNamesPattern()
	for _, id := range c.IDs {
		switch err := c.Damaged[id]; {
		case errors.Is(err, ErrNeedsUpgrade): // A newer release may still be adding segments to this backup.
			return fmt.Errorf("%w; prune with the newer binary, or stop the backup jobs that use it and remove this backup's manifest", err)
		case err == nil, len(c.Backups) > 0 && (discardUnreadable || !ownNames.MatchString(manifestName(id))):
		case len(c.Backups) == 0:
			return fmt.Errorf("%w; no backup can be read, so check the key file, or take a new backup first", err)
		default:
			// The backup might be another cluster's only one, with a different key. Any file might belong to it.
			return fmt.Errorf("%w; add its key to the key file, or delete all %d unreadable backups with "+
				"\"pebbledash backup prune --discard-unreadable\"", err, len(c.Damaged))
		}
	}
	return nil
}

// unneededSegments returns the segments that Prune may remove. It keeps the segments that follow a backup whose ID is
// marked true in needsSegments.
//
// A segment is expired if it precedes the oldest marked backup of its line. It is an orphan if its line has no marked
// backup. The expired segments are in the order of [Line.Segments].
func (c *Catalog) unneededSegments(needsSegments map[string]bool) (expired, orphans []Segment) {
	// Start with the segments that have no backup left. A restore can apply a segment only on top of a backup.
	orphans = slices.Clone(c.orphans)
	for _, l := range c.Lines {
		// Find the oldest backup that is marked in needsSegments. The segments before that backup can be removed.
		first := slices.IndexFunc(l.Backups, func(m *Manifest) bool { return needsSegments[m.ID] })
		if first < 0 {
			orphans = append(orphans, l.Segments...)
			continue
		}
		for _, s := range l.Segments {
			if s.To < l.Backups[first].Revision || (s.To == l.Backups[first].Revision && s.Time.Before(l.Backups[first].Point().Time)) {
				expired = append(expired, s)
			}
		}
	}
	return expired, orphans
}

// removalsPerCheck is how many objects Prune removes between two checks of its lock.
const removalsPerCheck = 32

func (r *Repository) remove(ctx context.Context, lock Lock, names []string) error {
	for batch := range slices.Chunk(names, removalsPerCheck) {
		if err := lock.Err(); err != nil {
			return err
		}
		if err := r.store.Remove(ctx, batch); errors.Is(err, fs.ErrPermission) && r.store.LocksExpire() {
			return fmt.Errorf("%w; allow the deletion, or set --keep-within to more than the bucket's retention period", r.writeError(err))
		} else if err != nil {
			return r.writeError(err)
		}
	}
	return nil
}
