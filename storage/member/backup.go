package member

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
	"strings"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// maxCheckpoints bounds the number of open checkpoints, because they pin old sstables and so use up disk space.
const maxCheckpoints = 2

// ErrTooManyBackups means that too many backups of this member are in progress.
var ErrTooManyBackups = fmt.Errorf("pebbledash: too many concurrent backups of this member (limit %d)", maxCheckpoints)

// backups creates checkpoints, change sets and snapshot files of the running member.
type backups struct {
	*env
	backend    *backend
	membership *membership
	reads      *readPath
	leases     *leases

	mu sync.Mutex // guards the fields below; no other lock is taken while it is held
	// open is the number of checkpoints that have not been closed yet.
	open int
	// sums caches checksums by file name. Pebble does not reuse a name while the database is open.
	sums map[string][sha256.Size]byte
}

// CheckpointFile is one file of a Checkpoint.
type CheckpointFile struct {
	Name string
	Size int64
}

// A Checkpoint is a set of immutable files that hold the state of all groups. It must be closed, and is not safe for
// concurrent use.
type Checkpoint struct {
	backups *backups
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
	// Mark identifies the backup's revision (see [Member.CheckMark]).
	Mark backup.Mark
	// Time is a moment at which Revision was the newest revision.
	Time time.Time
	// Files are sorted by name.
	Files []CheckpointFile
}

// Checkpoint flushes the state and hard-links its sstables, for a backup. If this member can reach a quorum, the
// checkpoint includes every write acknowledged before the call.
func (m *Member) Checkpoint(ctx context.Context) (*Checkpoint, error) {
	return m.backups.checkpoint(ctx)
}

func (bk *backups) checkpoint(ctx context.Context) (_ *Checkpoint, err error) {
	if !bk.hold() {
		return nil, group.ErrStopped
	}
	defer bk.release()
	if !bk.tryReserveCheckpoint() {
		return nil, ErrTooManyBackups
	}
	c := &Checkpoint{backups: bk, ClusterID: bk.id.ClusterID, MemberID: bk.id.MemberID, Name: bk.id.Name, Routes: bk.id.Routes}
	defer func() {
		if err != nil {
			_ = c.Close()
			if bk.stopCtx.Err() != nil {
				err = group.ErrStopped
			}
		}
	}()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(bk.stopCtx, cancel)()
	for tries := 1; ; tries++ {
		leases := bk.leases.journal.cursor()
		// Choose the backup's revision. Later writes may also end up in the checkpoint, but a restore drops them.
		if c.Revision, c.Unconfirmed, err = bk.revision(ctx); err != nil {
			return nil, err
		}
		c.Time = bk.cfg.Clock.Now()
		if c.Mark, err = bk.mark(ctx, c.Revision, leases); errors.Is(err, mvcc.ErrCompacted) {
			continue
		} else if err != nil {
			return nil, err
		}
		replaced := mvcc.IngestCount(bk.backend.stores())
		if err := bk.backend.finishDeletes(ctx, c.Revision); err != nil {
			return nil, err
		}
		if c.dir, err = bk.backend.linkState(); err != nil {
			return nil, err
		}
		// Read the compacted revision after linking the files, because a compaction may have run in the meantime.
		c.Compacted = bk.backend.maxCompacted()
		noBulkDeletes := bk.backend.noBulkDeleteAfter(c.Revision) && mvcc.IngestCount(bk.backend.stores()) == replaced
		if c.Compacted <= c.Revision && (noBulkDeletes || tries >= maxBulkTries) {
			return c, c.loadFiles()
		}
		// Try again: c.Revision has been compacted, or the checkpoint may hold an unfinished bulk delete.
		if err := c.remove(); err != nil {
			return nil, err
		}
	}
}

// maxBulkTries limits the attempts to take a checkpoint that holds no unfinished bulk delete. We prefer such a
// checkpoint because older releases might delete too many keys when they restore an unfinished bulk delete. Once the
// limit is reached, the checkpoint is used anyway.
const maxBulkTries = 5

// revision chooses the revision of a backup, and waits until this member has applied it.
func (bk *backups) revision(ctx context.Context) (rev int64, unconfirmed bool, err error) {
	rev, err = bk.reads.readIndex(ctx)
	if unconfirmed = errors.Is(err, group.ErrTimeout) || errors.Is(err, group.ErrNoLeader); unconfirmed {
		bk.cfg.Logger.Warn("cannot reach a quorum to confirm the newest revision; the backup may lack the latest writes", "error", err)
		rev, err = bk.reads.closedRevision(ctx)
	}
	return rev, unconfirmed, err
}

func (bk *backups) tryReserveCheckpoint() bool {
	bk.mu.Lock()
	defer bk.mu.Unlock()
	if bk.open >= maxCheckpoints {
		return false
	}
	bk.open++
	return true
}

func (bk *backups) count() int {
	bk.mu.Lock()
	defer bk.mu.Unlock()
	return bk.open
}

func (c *Checkpoint) loadFiles() error {
	names, err := c.backups.cfg.FS.List(c.dir)
	if err != nil {
		return fmt.Errorf("member: cannot list the files of the backup checkpoint: %w", err)
	}
	exists := map[string]bool{}
	for _, name := range names {
		info, err := c.backups.cfg.FS.Stat(c.backups.cfg.FS.PathJoin(c.dir, name))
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
	return c.backups.cfg.FS.Open(c.backups.cfg.FS.PathJoin(c.dir, f.Name))
}

// Sum returns the SHA-256 of a file, and the number of bytes read to compute it. The sums of sstables and blob files
// are cached across checkpoints.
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
		if err = errors.Join(err, ctx.Err()); err != nil {
			return sum, read, fmt.Errorf("member: cannot compute the checksum of %s in the backup checkpoint: %w", f.Name, err)
		}
	}
	if read != f.Size {
		return sum, read, fmt.Errorf("member: file %s in the backup checkpoint has %d bytes, expected %d", f.Name, read, f.Size)
	}
	sum = [sha256.Size]byte(hash.Sum(nil))
	// Only table and blob files are immutable. Other files may differ between checkpoints.
	if strings.HasSuffix(f.Name, ".sst") || strings.HasSuffix(f.Name, ".blob") {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.sums == nil {
			s.sums = map[string][sha256.Size]byte{}
		}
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
	if err := c.backups.cfg.FS.RemoveAll(c.dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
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
