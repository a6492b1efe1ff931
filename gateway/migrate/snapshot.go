package migrate

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/pkg/flock"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

const (
	// snapshotPrefix begins the names of all snapshots in the work directory.
	snapshotPrefix = "pebbledash-migrate-"
	// partSuffix marks a snapshot whose download is incomplete.
	partSuffix = ".part"
)

// snapshotPath is where the snapshot of the source is kept until it is replayed.
func (m *migration) snapshotPath() string {
	return filepath.Join(m.cfg.WorkDir, snapshotName(m.source.ClusterId))
}

func snapshotName(clusterID uint64) string {
	return snapshotPrefix + member.FormatID(clusterID) + ".db"
}

// newSnapshot downloads a snapshot from the source. It also starts a watch for the changes that follow the
// snapshot.
func (m *migration) newSnapshot(ctx context.Context) (*snapshot.File, error) {
	head, err := m.src.head(ctx)
	if err == nil {
		// Start the watch first. During the download, the source might compact the revisions that follow the snapshot.
		m.head = head.Revision
		err = m.watchFrom(ctx, m.head+1)
	}
	if err != nil {
		return nil, fmt.Errorf("source: %w", err)
	}
	// Remove the old snapshot first, because the disk might not have room for two.
	if err := removeSnapshot(m.snapshotPath()); err != nil {
		return nil, err
	}
	err = m.fetch(ctx, m.snapshotPath(), func(p Progress) {
		p.SourceRevision = m.head
		m.cfg.Report(p)
	})
	if err != nil {
		return nil, err
	}
	return snapshot.Open(ctx, m.snapshotPath(), false)
}

// openSavedSnapshot opens the snapshot file that an interrupted migration has left behind, and returns its last revision.
// The file is nil if there is none that is newer than the destination.
func (m *migration) openSavedSnapshot(ctx context.Context, dstRevision int64) (_ *snapshot.File, last int64) {
	file, err := snapshot.Open(ctx, m.snapshotPath(), false)
	if err != nil {
		return nil, 0
	}
	compacted, _, err := file.Compacted()
	if err == nil {
		last, err = file.Versions(ctx, func(*mvcc.Version) error { return nil })
	}
	if last = max(last, compacted); err != nil || last <= dstRevision {
		_ = file.Close()
		return nil, 0
	}
	return file, last
}

// lockWorkDir locks the work directory, so that two migrations do not overwrite each other's snapshot file. It also
// removes the files that a killed process has left behind, except the snapshot with which a migration can continue.
func (m *migration) lockWorkDir() (unlock func(), err error) {
	dir, err := flock.Open(m.cfg.WorkDir, os.O_RDONLY, flock.Exclusive)
	if errors.Is(err, flock.ErrLocked) {
		return nil, transientError("another migration is using the same work directory and is still copying data")
	}
	if err != nil {
		return nil, err
	}
	unlock = func() { _ = dir.Close() }
	if dir.Err() != nil {
		// If two processes now garble the snapshot, snapshot.Open detects the damage. Remove nothing, because the files might
		// be in use.
		return unlock, nil //nolint:nilerr // Some network file systems cannot lock a directory.
	}
	// A process uses these files only while it holds the lock.
	entries, err := dir.ReadDir(0)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), snapshotName(m.source.ClusterId)+".") {
			err = errors.Join(err, removeSnapshot(filepath.Join(m.cfg.WorkDir, e.Name())))
		}
	}
	if err != nil {
		unlock()
		return nil, err
	}
	return unlock, nil
}

func removeSnapshot(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// errOldSnapshot means that a snapshot lacks revisions that the source had reported before the download. This can
// happen if the source is behind a proxy, which may send the snapshot request to a lagging member.
const errOldSnapshot = transientError("the snapshot lacks the source's newest revisions")

// copyNewSnapshot catches up from a new snapshot. isProven is set if the source was found to continue the destination's data.
func (m *migration) copyNewSnapshot(ctx context.Context, isProven bool) error {
	file, err := m.newSnapshot(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	// The source may have been restored before the download, or died after it. The file then has to speak for itself.
	bounded, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	_, isStillProven, err := m.checkSource(bounded, slices.Concat(m.witnesses.last(maxWitnesses), m.watched.last(1)))
	if isContradiction(err) {
		return errOtherSource // The spool does not continue the file, which the next attempt finds.
	}
	isProven = isProven && isStillProven
	if err := m.copySnapshot(ctx, file, isProven); err != nil {
		return err
	}
	if !m.src.runsPebbledash && m.batch.lastAcked < m.head {
		return errOldSnapshot // The next attempt gets the missing revisions from a watch.
	}
	return nil
}

// copySnapshot replays the part of a snapshot that the destination lacks. m.src may be nil.
func (m *migration) copySnapshot(ctx context.Context, file *snapshot.File, isProven bool) error {
	compacted, _, err := file.Compacted()
	if err != nil {
		return err
	}
	gap, err := m.findGap(ctx, file, compacted, isProven)
	if err != nil {
		return err
	}
	if err := m.cfg.session.beginReplay(ctx, m, file, m.isResuming && compacted < gap.nextRev); err != nil {
		return err
	}
	if err := m.beginMigration(ctx, compacted); err != nil {
		return err
	}
	// The users guard the keys from the first one on.
	if err := m.users.copyFromSnapshot(ctx, file); err != nil {
		return err
	}
	if m.src != nil {
		// The replay needs no source.
		if err := m.users.start(ctx); err != nil && !isTransient(err) && !isContradiction(err) {
			return err
		}
	}
	if err := m.beginBatches(ctx); err != nil {
		return err
	}
	if err := gap.begin(m.batch); err != nil {
		return err
	}
	if err := m.replay(ctx, file, gap); err != nil {
		return err
	}
	m.cfg.session.needsSnapshot.Store(false)
	return nil
}

// replay reads the changes from a snapshot file, and sends them to the destination. It does not call the source.
func (m *migration) replay(ctx context.Context, file *snapshot.File, gap *gap) error {
	compacted := gap.end
	err := file.Leases(ctx, func(l snapshot.Lease) error {
		m.batch.ttls[l.ID] = l.TTL
		return nil
	})
	if err != nil {
		return err
	}
	pace := pacer{cfg: m.cfg, rate: m.cfg.session.replayRate, checkedAt: m.cfg.Clock.Now()}
	// Keep the callback's original error, because file.Versions wraps it in snapshot.ErrDamaged.
	var failed error
	last, err := file.Versions(ctx, func(v *mvcc.Version) error {
		if v.Rev.Main <= m.batch.lastAcked {
			return nil
		}
		if failed = pace.add(ctx, len(v.Key)+len(v.Value), 0); failed == nil {
			failed = gap.advance(ctx, v.Rev.Main)
		}
		if failed != nil {
			return failed
		}
		if id := v.Head.Lease; m.batch.ttls[id] <= 0 {
			m.batch.ttls[id] = endedLeaseTTL
		}
		kv := &mvccpb.KeyValue{
			Key: bytes.Clone(v.Key), Value: bytes.Clone(v.Value),
			CreateRevision: v.Head.Create, Version: v.Head.Version, Lease: v.Head.Lease,
		}
		if failed = m.batch.add(v.Rev.Main, v.Rev.Sub, kv, v.Tombstone, time.Time{}); failed == nil {
			m.report(Replaying)
		}
		return failed
	})
	if err := cmp.Or(failed, err); err != nil {
		return err
	}
	last = max(last, compacted)
	if err := gap.advance(ctx, last+1); err != nil {
		return err
	}
	if last > m.batch.lastAdded {
		if err := m.batch.startRevision(last); err != nil {
			return err
		}
	}
	m.head = max(m.head, last)
	m.compacted = compacted
	m.forwardCompaction()
	clear(m.batch.ttls) // From now on only the source knows the leases.
	return m.batch.drain()
}
