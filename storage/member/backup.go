package member

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// maxCheckpoints bounds the checkpoints that there are at a time: each may keep files that
// the state has replaced.
const maxCheckpoints = 2

// ErrTooManyBackups means that other backups are being taken of this member.
var ErrTooManyBackups = fmt.Errorf("pebbledash: %d backups are being taken of this member already", maxCheckpoints)

// backups makes checkpoints, change sets and snapshot files of the running member.
type backups struct {
	*env
	backend *backend
	reads   *readPath

	mu sync.Mutex // guards the fields below; no lock is taken after it
	// open counts the open checkpoints.
	open int
	// sums caches the checksums of files by name. While the database is open its files never change, and no
	// name is used twice.
	sums map[string][sha256.Size]byte
}

// CheckpointFile is one file of a Checkpoint.
type CheckpointFile struct {
	Name string
	Size int64
}

// Checkpoint is the state of all groups in files, which do not change any more. It must
// be closed. It is for one goroutine.
type Checkpoint struct {
	backups *backups
	dir     string

	ClusterID, MemberID uint64
	Name, Routes        string
	// Revision is that of the backup: the files have every change up to it, and of later
	// ones some. Compacted is the compacted revision.
	Revision, Compacted int64
	// Mark identifies Revision, which was the newest at Time.
	Mark backup.Mark
	Time time.Time
	// Files are sorted by name.
	Files []CheckpointFile
}

// Checkpoint fixes the state for a backup: a hard link for each of its tables, and what is
// only in memory is flushed. It has everything that was acknowledged before the call; or,
// where nobody can confirm that, everything that this member knows to be closed.
//
// The groups apply their logs each for itself, so that at no moment all are at one
// revision, and to have them wait for each other would make writes wait. So nobody is
// stopped. A revision is chosen that all have applied; the files have it, and some of what
// came while they were made; and who restores them drops that (mvcc.Adopt).
func (m *Member) Checkpoint(ctx context.Context) (*Checkpoint, error) {
	return m.backups.checkpoint(ctx)
}

func (bk *backups) checkpoint(ctx context.Context) (_ *Checkpoint, err error) {
	if !bk.hold() {
		return nil, group.ErrStopped
	}
	defer bk.release()
	if !bk.enter() {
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
		if c.Revision, err = bk.revision(ctx); err != nil {
			return nil, err
		}
		c.Time = bk.cfg.Clock.Now()
		if c.Mark, err = bk.mark(ctx, c.Revision); errors.Is(err, mvcc.ErrCompacted) {
			continue
		} else if err != nil {
			return nil, err
		}
		replaced := mvcc.ReplacedIn(bk.backend.stores())
		if err := bk.backend.finishDeletes(ctx, c.Revision); err != nil {
			return nil, err
		}
		if c.dir, err = bk.backend.linkState(); err != nil {
			return nil, err
		}
		// Nothing above what is compacted now can be missing, for the files are older. A
		// compaction may overtake it, as it may a read.
		c.Compacted = bk.backend.compactedFor()
		named := bk.backend.noBulkDeleteAfter(c.Revision) && mvcc.ReplacedIn(bk.backend.stores()) == replaced
		if c.Compacted <= c.Revision && (named || tries >= maxBulkTries) {
			return c, c.list()
		}
		if err := c.remove(); err != nil {
			return nil, err
		}
	}
}

// maxBulkTries is how many checkpoints are made to get one without bulk deletes. Older versions
// leave them in the state that they restore, where they would delete what was put later. Adopt does not.
const maxBulkTries = 5

// revision is the revision that a backup is to be of, which is applied here.
func (bk *backups) revision(ctx context.Context) (int64, error) {
	rev, err := bk.reads.readIndex(ctx)
	if errors.Is(err, group.ErrTimeout) || errors.Is(err, group.ErrNoLeader) {
		bk.cfg.Logger.Warn("nobody confirms what is newest, the snapshot will have what this member has", "error", err)
		rev, err = bk.reads.closedRevision(ctx)
	}
	return rev, err
}

func (bk *backups) enter() bool {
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

func (c *Checkpoint) list() error {
	names, err := c.backups.cfg.FS.List(c.dir)
	if err != nil {
		return fmt.Errorf("member: checkpoint: %w", err)
	}
	there := map[string]bool{}
	for _, name := range names {
		info, err := c.backups.cfg.FS.Stat(c.backups.cfg.FS.PathJoin(c.dir, name))
		if err != nil {
			return fmt.Errorf("member: checkpoint: %w", err)
		}
		there[name] = true
		c.Files = append(c.Files, CheckpointFile{name, info.Size()})
	}
	slices.SortFunc(c.Files, func(a, b CheckpointFile) int { return cmp.Compare(a.Name, b.Name) })
	s := c.backups
	s.mu.Lock()
	defer s.mu.Unlock()
	for name := range s.sums {
		if !there[name] {
			delete(s.sums, name)
		}
	}
	return nil
}

// Open opens a file to read.
func (c *Checkpoint) Open(f CheckpointFile) (io.ReadCloser, error) {
	return c.backups.cfg.FS.Open(c.backups.cfg.FS.PathJoin(c.dir, f.Name))
}

// Sum returns the SHA-256 of a file, and how much had to be read for that: nothing of a
// table that an earlier checkpoint of this process had.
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
			return sum, read, fmt.Errorf("member: checkpoint: %s: %w", f.Name, err)
		}
	}
	if read != f.Size {
		return sum, read, fmt.Errorf("member: checkpoint: %s has %d bytes, and had %d", f.Name, read, f.Size)
	}
	sum = [sha256.Size]byte(hash.Sum(nil))
	// Others than tables have the same names in every checkpoint, and other content.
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

// sumBuffer is how much of a file is in memory.
const sumBuffer = 256 << 10

func (c *Checkpoint) remove() error {
	if c.dir == "" {
		return nil
	}
	if err := c.backups.cfg.FS.RemoveAll(c.dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("member: remove checkpoint: %w", err)
	}
	c.dir = ""
	return nil
}

// Close removes the files. What can't be removed now is when the member starts again.
func (c *Checkpoint) Close() error {
	s := c.backups
	s.mu.Lock()
	s.open--
	s.mu.Unlock()
	return c.remove()
}
