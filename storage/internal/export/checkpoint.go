package export

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// CheckpointFile is one file of a Checkpoint.
type CheckpointFile struct {
	Name string
	Size int64
}

// A Checkpoint is a set of immutable files that hold the state of all groups. It must be closed, and is not safe for
// concurrent use.
type Checkpoint struct {
	backups *Backups
	dir     string

	ClusterID, MemberID uint64
	Name, Routes        string
	// Revision is the revision that the backup restores. Writes continue during a backup, so the files may also contain
	// later changes.
	Revision int64
	// Unconfirmed is true if newer revisions may exist, because the member had no quorum or could not catch up.
	Unconfirmed bool
	// Compacted is the compacted revision.
	Compacted int64
	// Mark identifies the backup's revision (see [Backups.CheckMark]).
	Mark backup.Mark
	// Time is a moment at which Revision was the newest revision.
	Time time.Time
	// Lag is set by the destination of a migration.
	Lag backup.Lag
	// Files are sorted by name.
	Files []CheckpointFile
}

func (c *Checkpoint) loadFiles() error {
	names, err := c.backups.dir.FS().List(c.dir)
	if err != nil {
		return fmt.Errorf("member: cannot list the files of the backup checkpoint: %w", err)
	}
	exists := map[string]bool{}
	for _, name := range names {
		info, err := c.backups.dir.FS().Stat(c.backups.dir.FS().PathJoin(c.dir, name))
		if err != nil {
			return fmt.Errorf("member: cannot stat a file of the backup checkpoint: %w", err)
		}
		exists[name] = true
		c.Files = append(c.Files, CheckpointFile{name, info.Size()})
	}
	slices.SortFunc(c.Files, func(a, b CheckpointFile) int { return cmp.Compare(a.Name, b.Name) })
	s := c.backups
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.sums, func(name string, _ [sha256.Size]byte) bool { return !exists[name] })
	return nil
}

// Open opens a file for reading.
func (c *Checkpoint) Open(f CheckpointFile) (io.ReadCloser, error) {
	return c.backups.dir.FS().Open(c.backups.dir.FS().PathJoin(c.dir, f.Name))
}

// Sum returns the SHA-256 of a file, and the number of bytes read to compute it. The sums of sstables and blob files
// are cached across checkpoints. If such a file is damaged, Sum fails and stops the member.
func (c *Checkpoint) Sum(ctx context.Context, f CheckpointFile) (sum [sha256.Size]byte, read int64, err error) {
	s := c.backups
	s.mu.Lock()
	sum, ok := s.sums[f.Name]
	s.mu.Unlock()
	if ok {
		return sum, 0, nil
	}
	file, err := c.Open(f)
	if err != nil {
		return sum, 0, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	hash := sha256.New()
	buf := make([]byte, sumBuffer)
	for {
		n, err := file.Read(buf)
		hash.Write(buf[:n])
		read += int64(n)
		if errors.Is(err, io.EOF) {
			break
		}
		if err = errors.Join(s.state.FailIfCorrupt(engine.Damaged(f.Name, err)), ctx.Err()); err != nil {
			return sum, read, fmt.Errorf("member: cannot compute the checksum of %s in the backup checkpoint: %w", f.Name, err)
		}
	}
	if read != f.Size {
		return sum, read, fmt.Errorf("member: file %s in the backup checkpoint has %d bytes, expected %d", f.Name, read, f.Size)
	}
	sum = [sha256.Size]byte(hash.Sum(nil))
	// Only table and blob files are immutable. Other files may differ between checkpoints.
	if engine.IsDataFile(f.Name) {
		// Check after summing. Later damage shows when the backup compares the bytes with this sum.
		if err := engine.CheckFile(s.dir.FS(), s.dir.FS().PathJoin(c.dir, f.Name), func(int) error { return ctx.Err() }); err != nil {
			return sum, read, s.state.FailIfCorrupt(err)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.sums[f.Name] = sum
	}
	return sum, read, nil
}

// sumBuffer is the size of the buffer that Sum reads into.
const sumBuffer = 256 << 10

func (c *Checkpoint) remove() error {
	if c.dir == "" {
		return nil
	}
	if err := c.backups.dir.FS().RemoveAll(c.dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("member: cannot remove the backup checkpoint: %w", err)
	}
	c.dir = ""
	return nil
}

// Close removes the files. If that fails, the member's next start removes them.
func (c *Checkpoint) Close() error {
	s := c.backups
	s.mu.Lock()
	s.open--
	s.mu.Unlock()
	return c.remove()
}
