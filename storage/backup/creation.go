package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Creation adds one backup to a repository. It must be closed, and is not safe for concurrent use.
//
// For a full backup, call TryReuse for each file, and call Write if the repository lacks the file. For an incremental
// backup, call CheckPrevious, CanExtend and WriteIncrement. In both cases, end with Finish.
type Creation struct {
	*Repository
	// Previous is the backup on which the new one builds, or nil. It is the newest backup whose manifest is intact,
	// unless SetPrevious has chosen another.
	Previous *Manifest
	// Interval is the time between backups, if they follow a schedule. See nextSteadyTime.
	Interval time.Duration
	// MaxReuseAge is the age from which a stored file is uploaded again, because a bucket's lifecycle rules and locks
	// count from the upload. Zero means DefaultMaxReuseAge.
	MaxReuseAge time.Duration
	// Quick lets an incremental backup build on files without reading them, if their sizes and times are unchanged.
	Quick bool
	// Policy, if not nil, is completed and recorded in the manifest. See [Repository.Complete].
	Policy *Policy
	// Damage lists the stored files that were read for reuse, and turned out to be unusable.
	Damage []error

	lock Lock
	// newest is the newest backup of any line whose manifest is intact, or nil.
	newest *Manifest
	// checked has an entry for each object that was read back or written. The value is true if the object is usable.
	checked map[string]bool
	// ciphertexts describes the objects that are known to be encrypted with the current key.
	ciphertexts map[string]Digest
	// stored lists the repository's files/ directory.
	stored map[string]Object
	// generations maps the checksum of each file in the previous or the new backup to its [File.Generation]. A stored
	// file is named "<checksum>_<generation>", so both parts are needed to find and reuse the file.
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
	c := &Creation{Repository: r, lock: lock, checked: map[string]bool{}, ciphertexts: map[string]Digest{}}
	err = r.writeError(r.store.Clean(ctx))
	if err == nil {
		c.stored, err = r.storedFiles(ctx)
	}
	if err == nil {
		c.newest, err = r.Newest(ctx)
	}
	if err == nil {
		err = c.SetPrevious(ctx, c.newest)
	}
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return c, nil
}

// SetPrevious makes the new backup build on m, which may be nil.
//
// REQUIRES: m is the last backup of its line, and no file has been added yet.
func (c *Creation) SetPrevious(ctx context.Context, m *Manifest) (err error) {
	c.Previous = m
	c.generations = map[Sum]string{}
	if m == nil {
		return nil
	}
	for _, f := range m.allFiles() {
		c.generations[f.SHA] = f.Generation
		if m.KeyID == c.key.ID() {
			c.ciphertexts[f.object()] = f.Ciphertext
		}
	}
	if m.Line != "" {
		c.earliest, err = c.pointAfter(ctx, m)
	}
	return err
}

// Resume lets c reuse the uploads of a failed attempt, even if the key is write-only.
//
// REQUIRES: both attempts use the same repository and key.
func (c *Creation) Resume(failed *Creation) {
	maps.Copy(c.ciphertexts, failed.ciphertexts)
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

// Close unlocks the repository.
func (c *Creation) Close() error { return c.lock.Close() }

// Write adds a file to the backup, and checks the file's content against the size and the checksum in f.
func (c *Creation) Write(ctx context.Context, f File, content io.Reader) error {
	if err := f.check(); err != nil {
		return err
	}
	f.Generation = c.generations[f.SHA]
	if c.checked[f.object()] {
		// Another file of this backup has the same content.
		c.addFile(f)
		_, err := io.Copy(io.Discard, content)
		return err
	}
	_, f.Generation = c.newGenerations(f)
	u, err := c.put(ctx, f.object(), nil)
	if err != nil {
		return c.writeError(err)
	}
	defer u.Abort()
	w := c.summed(u)
	if _, err := io.Copy(w, content); err != nil {
		return err
	}
	if got := w.digest(); got != (Digest{f.Size, f.SHA}) {
		return fmt.Errorf("file %s was damaged in transit: received %d bytes with checksum %s, expected %d bytes with checksum %s", f.Name, got.Size, got.SHA, f.Size, f.SHA)
	}
	if err := u.Commit(); err != nil {
		return c.writeError(err)
	}
	c.next.NewBytes += f.Size
	c.checked[f.object()] = true
	c.ciphertexts[f.object()] = w.ciphertext()
	c.addFile(f)
	return nil
}

// addFile adds a stored file to the new manifest.
func (c *Creation) addFile(f File) {
	f.Ciphertext = c.ciphertexts[f.object()]
	c.generations[f.SHA] = f.Generation
	if f.isIncrement() {
		c.next.Increments = append(c.next.Increments, f)
	} else {
		c.next.Files = append(c.next.Files, f)
	}
}

// WriteIncrement stores a change set that continues c.Previous.
// REQUIRES: CanExtend returns true.
func (c *Creation) WriteIncrement(ctx context.Context, changes io.Reader) error {
	// Other backup files are named after their checksum. This file is streamed, so its checksum is not known yet. Give
	// it a random name.
	f := File{Name: incrementPrefix + strings.ToLower(rand.Text())}
	_, f.Generation = c.newGenerations(f)
	w, err := c.putChanges(ctx, f.object(), nil, changes)
	if err != nil {
		return err
	}
	c.ciphertexts[f.object()] = w.ciphertext()
	f.Size = w.size
	f.SHA = w.digest().SHA
	full := c.Previous.Checkpoint()
	c.next = Manifest{Full: &full, NewBytes: f.Size}
	for _, f := range append(c.Previous.allFiles(), f) {
		c.addFile(f)
	}
	return nil
}

// Finish adds the backup to the repository, durably. It fills in m's ID, times and files.
func (c *Creation) Finish(ctx context.Context, m *Manifest) error {
	now := c.clock.Now().UTC()
	m.Time = now
	m.SteadyTime, m.Interval = nextSteadyTime(c.newest, now, c.Interval)
	if p := c.Previous; p != nil && p.Line == m.Line && c.earliest.Revision == m.Revision && m.MemberTime.Before(c.earliest.Time) {
		// Backups and segments with the same revision are ordered by time. The new backup m has the newest users and
		// leases, so it must sort last. Advance its time accordingly.
		m.MemberTime = c.earliest.Time
	}
	m.NewBytes = c.next.NewBytes
	m.Files = slices.Clone(c.next.Files)
	m.Full = c.next.Full
	m.Increments = c.next.Increments
	m.Format = headFormat
	m.KeyID = c.key.ID()
	if m.Full != nil {
		// Only a checkpoint can hold head rows.
		m.Format = max(m.leastFormat(), c.Previous.Format)
	}
	if p := c.Previous; p != nil && p.Line != "" && p.Line == m.Line {
		m.LineBegan = p.lineBegan()
	}
	if c.Policy != nil {
		// The backup matters more than this record. The prune that follows reports the error.
		if p, err := c.Complete(ctx, *c.Policy, m.Line); err == nil {
			m.Policy = &p
		}
	}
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
	// c.newest as the newest backup. So fail if another process has added a backup since c.newest.
	ids, err := c.IDs(ctx)
	if slices.ContainsFunc(ids, func(id string) bool { return id != m.ID && (c.newest == nil || id > c.newest.ID) }) {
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
	if err := c.checkListed(c.stored, m.allFiles()...); err != nil {
		return fmt.Errorf("%w: %w", errRemoved, err)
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
