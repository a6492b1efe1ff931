package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"time"

	"filippo.io/age"
)

// Creation adds one backup to a repository. It must be closed, and is not safe for concurrent use.
//
// For a full backup, call TryReuse for each file, and call Write if the repository lacks the file. For an incremental
// backup, call WriteIncrement. In both cases, end with Finish.
type Creation struct {
	*Repository
	// Previous is the newest backup whose manifest is intact, or nil.
	Previous *Manifest
	// Interval is the time between backups, if they follow a schedule. See nextSteadyTime.
	Interval time.Duration

	lock Lock
	// stored maps the name of each file under the repository's files/ directory to its size.
	stored map[string]int64
	// generations maps the checksum of each file in the previous backup to its [File.Generation]. A stored file is
	// named "<checksum>_<generation>", so both parts are needed to find and reuse the file.
	generations map[Sum]string
	// earliest is the lowest Point at which the new backup sorts after the previous backup, and after all segments of
	// the previous backup's [Line]. Segments added since the new backup began are ignored.
	earliest Point
	// next is the manifest of the backup that is being created.
	next Manifest
}

// Create begins a backup.
func (r *Repository) Create(ctx context.Context) (*Creation, error) {
	lock, err := r.Lock(ctx, ToCreate)
	if err != nil {
		return nil, err
	}
	c := &Creation{Repository: r, lock: lock, generations: map[Sum]string{}}
	err = r.writeError(r.store.Clean(ctx))
	if err == nil {
		c.stored, err = r.storedFiles(ctx)
	}
	if err == nil {
		c.Previous, err = r.Newest(ctx)
	}
	if err == nil && c.Previous != nil && c.Previous.Line != "" {
		c.earliest, err = r.pointAfter(ctx, c.Previous)
	}
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	if c.Previous != nil {
		for _, f := range c.Previous.Files {
			c.generations[f.SHA] = f.Generation
		}
	}
	return c, nil
}

// pointAfter returns the lowest Point at which a new backup sorts after m and after all segments of m's line.
func (r *Repository) pointAfter(ctx context.Context, m *Manifest) (Point, error) {
	// At an equal Point, a new backup sorts after an older backup, but before a segment.
	p := m.Point()
	segments, err := r.Segments(ctx, m.Line)
	for _, s := range segments {
		if after := (Point{s.To, s.Time.Add(time.Millisecond)}); after.Compare(p) > 0 {
			p = after
		}
	}
	return p, err
}

// generationOf returns the [File.Generation] under which to store f.
func (c *Creation) generationOf(f File) string {
	switch generation, ok := c.generations[f.SHA]; {
	case !c.store.LocksExpire():
		// This repository's locks cannot expire, so no Prune runs concurrently, and the file needs no generation. Omit
		// the generation, so that older releases can read the backup.
		return ""
	case ok:
		return generation
	case c.Previous == nil:
		return firstGeneration
	}
	// The file is new, so a concurrent Prune could mistake it for an unused file. Tag it with the newest backup's ID,
	// because Prune spares all files with that tag.
	return c.Previous.ID
}

// Close unlocks the repository.
func (c *Creation) Close() error { return c.lock.Close() }

// has reports whether the repository contains f with the expected size. A file of the wrong size counts as missing, so
// that the new backup replaces the damaged copy.
func (c *Creation) has(f File) bool {
	size, ok := c.stored[f.object()]
	if c.key != nil {
		// Encryption adds bytes, so check only that the stored file is larger than the plaintext.
		return size > f.Size
	}
	return ok && size == f.Size
}

// TryReuse tries to reuse a stored copy of f for the new backup. It returns false if the repository has no such copy.
func (c *Creation) TryReuse(ctx context.Context, f File) (bool, error) {
	f.Generation = c.generationOf(f)
	if err := f.check(); err != nil || !c.has(f) {
		return false, err
	}
	if _, inPrevious := c.generations[f.SHA]; c.key != nil && !inPrevious {
		switch err := c.get(ctx, f.object(), func(io.Reader) error { return nil }); {
		case errors.As(err, new(*age.NoIdentityMatchError)):
			// Another writer used a different encryption key. Replacing the file would break that writer's backups.
			return false, fmt.Errorf("cannot decrypt a file in the repository; all writers must use the same encryption keys: %w", err)
		case isDamage(err):
			return false, nil
		case err != nil:
			return false, err
		}
	}
	c.next.Files = append(c.next.Files, f)
	return true, nil
}

// Write adds a file to the backup, and checks the file's content against the size and the checksum in f.
func (c *Creation) Write(ctx context.Context, f File, content io.Reader) error {
	f.Generation = c.generationOf(f)
	if err := f.check(); err != nil {
		return err
	}
	u, err := c.put(ctx, f.object())
	if err != nil {
		return c.writeError(err)
	}
	defer u.Abort()
	w := c.summed(u)
	if _, err := io.Copy(w, content); err != nil {
		return err
	}
	if got := w.sum(); w.size != f.Size || got != f.SHA {
		return fmt.Errorf("file %s was damaged in transit: received %d bytes with checksum %s, expected %d bytes with checksum %s", f.Name, w.size, got, f.Size, f.SHA)
	}
	if err := u.Commit(); err != nil {
		return c.writeError(err)
	}
	c.next.NewBytes += f.Size
	c.next.Files = append(c.next.Files, f)
	return nil
}

// maxIncrements limits the number of incremental backups on top of one full backup.
const maxIncrements = 500

// CanExtend reports whether the new backup can be an incremental backup on top of c.Previous. All files of c.Previous
// must exist, and its increments must be few enough and small enough for a fast restore.
func (c *Creation) CanExtend() bool {
	p := c.Previous
	return p != nil && p.Line != "" && len(p.Increments) < maxIncrements && sizeOf(p.Increments) < sizeOf(p.Files) &&
		!slices.ContainsFunc(p.allFiles(), func(f File) bool { return !c.has(f) })
}

// WriteIncrement stores a change set that continues c.Previous.
// REQUIRES: CanExtend returns true.
func (c *Creation) WriteIncrement(ctx context.Context, changes io.Reader) error {
	// Other backup files are named after their checksum. This file is streamed, so its checksum is not known yet. Give
	// it a random name.
	f := File{Name: incrementPrefix + strings.ToLower(rand.Text())}
	f.Generation = c.generationOf(f)
	w, err := c.putChanges(ctx, f.object(), changes)
	if err != nil {
		return err
	}
	f.Size, f.SHA = w.size, w.sum()
	full := c.Previous.Checkpoint()
	c.next = Manifest{Full: &full, Files: c.Previous.Files, Increments: append(slices.Clone(c.Previous.Increments), f), NewBytes: f.Size}
	return nil
}

// Finish adds the backup to the repository, durably. It fills in m's ID, times and files.
func (c *Creation) Finish(ctx context.Context, m *Manifest) error {
	now := c.clock.Now().UTC()
	m.Time = now
	m.SteadyTime, m.Interval = nextSteadyTime(c.Previous, now, c.Interval)
	if p := c.Previous; p != nil && p.Line == m.Line && c.earliest.Revision == m.Revision && m.MemberTime.Before(c.earliest.Time) {
		// Backups and segments with the same revision are ordered by time. The new backup m has the newest users and
		// leases, so it must sort last. Advance its time accordingly.
		m.MemberTime = c.earliest.Time
	}
	m.NewBytes, m.Files, m.Full, m.Increments = c.next.NewBytes, slices.Clone(c.next.Files), c.next.Full, c.next.Increments
	m.Format = m.leastFormat()
	slices.SortFunc(m.Files, func(a, b File) int { return strings.Compare(a.Name, b.Name) })
	if err := m.check(); err != nil {
		return fmt.Errorf("the backup is invalid: %w", err)
	}
	err := c.assignID(ctx, m)
	if err == nil {
		err = c.checkStored(ctx, m)
	}
	if err != nil {
		return err
	}
	content, err := m.encode()
	if err = errors.Join(err, c.lock.Err()); err != nil {
		return err
	}
	if err := c.write(ctx, manifestName(m.ID), content); err != nil || c.lock.Err() == nil {
		return c.writeError(err)
	}
	return c.checkAfterLockLoss(ctx, m)
}

// checkAfterLockLoss returns an error if Prune has deleted, or might delete, files of the new backup m. Finish calls it
// if the repository lock expired while the manifest was being written.
func (c *Creation) checkAfterLockLoss(ctx context.Context, m *Manifest) error {
	switch err := c.checkStored(ctx, m); {
	case errors.Is(err, errRemoved):
		return errors.Join(err, c.store.Remove(ctx, []string{manifestName(m.ID)}))
	case err != nil:
		return err
	}
	// Our lock has expired, so a Prune may be running. The files of our backup m are safe as long as Prune sees m or
	// c.Previous as the newest backup. So fail if another process has added a backup since c.Previous.
	ids, err := c.IDs(ctx)
	if slices.ContainsFunc(ids, func(id string) bool { return id != m.ID && (c.Previous == nil || id > c.Previous.ID) }) {
		return c.lock.Err()
	}
	return err
}

var errRemoved = errors.New("a file of the new backup was removed from the repository")

// checkStored checks that all files of the backup m are in the repository. It returns errRemoved if any is missing.
func (c *Creation) checkStored(ctx context.Context, m *Manifest) (err error) {
	if c.stored, err = c.storedFiles(ctx); err != nil {
		return err
	}
	for _, f := range m.allFiles() {
		if !c.has(f) {
			return fmt.Errorf("%w: %s", errRemoved, c.nameOf(f.object()))
		}
	}
	return nil
}

// idLayout is the time layout of a backup's ID. IDs in this layout sort by time.
const idLayout = "20060102T150405.000Z"

// assignID gives m an ID that sorts after all others, even if the clock was set back.
func (c *Creation) assignID(ctx context.Context, m *Manifest) error {
	ids, err := c.IDs(ctx)
	m.ID = m.Time.Format(idLayout)
	if len(ids) == 0 {
		return err
	}
	if m.BasedOn = ids[len(ids)-1]; m.ID > m.BasedOn {
		return nil
	}
	last, err := time.Parse(idLayout, m.BasedOn)
	if err != nil {
		return fmt.Errorf("cannot choose an ID for the new backup: the last backup ID in repository %s is not a "+
			"timestamp: %q; if that backup's manifest was renamed, undo the rename", c, m.BasedOn)
	}
	step := time.Millisecond
	if c.store.LocksExpire() {
		// Several processes may write to a bucket at once. Add a random offset, so that they choose different IDs.
		step += mathrand.N(time.Second)
	}
	m.ID = last.Add(step).Format(idLayout)
	return nil
}
