package engine

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

const (
	// probeName begins the names of the files that a test write creates and deletes. A crash may leave them behind,
	// which does no harm.
	probeName = "PROBE"
	// probeBytes is too large for a file system to keep in the file's inode.
	probeBytes = 4 << 10
	// minProbeFiles covers the table, blob file, manifest and marker of a small flush, and of an LSM compaction.
	minProbeFiles = 8
	// bytesPerFlushedFile is a low estimate of the size of the files that a large flush writes.
	bytesPerFlushedFile = 1 << 20
	// flushOverheadBytes covers the indexes, the manifest, and the few rows that bypass [DB.Commit].
	flushOverheadBytes = 1 << 20
	// maxCompactionRoomBytes limits the room that is demanded for the LSM compaction that a flush may start.
	maxCompactionRoomBytes = 64 << 20
)

// errDeleted means that somebody has deleted or emptied the directory of an open database.
var errDeleted = errors.New("the database's files were deleted")

// unflushedCount estimates the bytes in the memtables. Pebble reports only what it has allocated for them.
type unflushedCount struct {
	// bytes is the estimate.
	bytes atomic.Int64
	// committedBytes also counts the bytes that have been flushed.
	committedBytes atomic.Int64
	// bytesAtFlush is the estimate at the beginning of the last flush.
	bytesAtFlush atomic.Int64
}

func (c *unflushedCount) watchFlushes(events *pebble.EventListener) {
	onEnd := events.FlushEnd
	events.FlushBegin = func(pebble.FlushInfo) { c.bytesAtFlush.Store(c.bytes.Load()) }
	events.FlushEnd = func(info pebble.FlushInfo) {
		if info.Err == nil {
			// InputBytes includes the memtables' own overhead.
			c.bytes.Add(-min(int64(info.InputBytes), c.bytesAtFlush.Load()))
		}
		onEnd(info)
	}
}

// findManifest returns the path of a manifest in dir, or of its marker. It returns errDeleted if both are gone. The
// loss of only one is damage.
func findManifest(fsys FS, dir string) (string, error) {
	names, err := fsys.List(dir)
	at := slices.IndexFunc(names, func(name string) bool {
		return strings.HasPrefix(name, manifestPrefix) || strings.HasPrefix(name, markerPrefix+manifestMarker)
	})
	switch {
	case at >= 0:
		return fsys.PathJoin(dir, names[at]), nil
	case err == nil, errors.Is(err, fs.ErrNotExist):
		return "", fmt.Errorf("%s: %w", dir, errDeleted)
	}
	return "", err
}

// CheckInPlace returns an error if the database's directory was deleted or emptied. The open database may then be the
// last copy of its data.
func (d *DB) CheckInPlace() error {
	// Avoid listing a large directory.
	if path := d.manifestPath.Load(); path != nil {
		if _, err := d.fs.Stat(*path); !errors.Is(err, fs.ErrNotExist) {
			return nil
		}
	}
	path, err := findManifest(d.fs, d.dir)
	if errors.Is(err, errDeleted) {
		return err
	}
	if err == nil {
		d.manifestPath.Store(&path)
	}
	return nil
}

// CheckWritable returns an error if the disk cannot take a flush now. A failed flush is fatal for the database, so no
// request may start one without this check.
//
// REQUIRES: the database was opened with [Open], and its batches go through [DB.Commit].
func (d *DB) CheckWritable() error {
	m := d.Metrics()
	var compactionBytes int64
	if m.Levels[0].Sublevels+1 >= l0Threshold/2 {
		// The flush starts an LSM compaction of level 0 into the next level that has tables.
		for i := 1; i < len(m.Levels) && compactionBytes == 0; i++ {
			compactionBytes = m.Levels[i].TablesSize
		}
		compactionBytes += m.Levels[0].TablesSize
	}
	return d.checkRoom(min(uint64(d.unflushed.bytes.Load()), m.MemTable.Size), uint64(compactionBytes))
}

// HasAmpleRoom is like [DB.CheckWritable], but assumes the worst. Readers that can do without a flush use it.
//
// REQUIRES: the database was opened with [Open].
func (d *DB) HasAmpleRoom() bool {
	m := d.Metrics()
	return d.checkRoom(m.MemTable.Size, m.DiskSpaceUsage()) == nil
}

func (d *DB) checkRoom(flushBytes, compactionBytes uint64) error {
	if err := d.CheckInPlace(); err != nil {
		return err
	}
	needed := flushBytes + flushOverheadBytes + min(compactionBytes, maxCompactionRoomBytes)
	if left, _, known, _ := SpaceLeft(d.fs, d.dir); known && left < needed {
		return fmt.Errorf("the disk of %s has %d KiB free, and a flush needs about %d KiB", d.dir, left>>10, needed>>10)
	}
	return d.probe(minProbeFiles + int(needed/bytesPerFlushedFile))
}

// probe creates the given number of files, and deletes them. Only a write reveals a read-only disk, a user's quota,
// missing rights or a lack of inodes.
func (d *DB) probe(files int) error {
	d.probeMu.Lock()
	defer d.probeMu.Unlock()
	for i := range files {
		path := d.fs.PathJoin(d.dir, probeName+strconv.Itoa(i))
		f, err := d.fs.Create(path, "pebbledash-note")
		if err != nil {
			return err
		}
		defer func() { _ = d.fs.Remove(path) }() // The next probe reuses the name.
		if i == 0 {
			if _, err = f.Write(make([]byte, probeBytes)); err == nil {
				err = f.Sync()
			}
		}
		if err = errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	return nil
}
