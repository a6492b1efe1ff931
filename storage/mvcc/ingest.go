package mvcc

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"strings"

	"github.com/pebbledash/pebbledash/pkg/wire"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// ingestPrefix is the name prefix of the temporary directories that hold incoming raft snapshots.
const ingestPrefix = "ingest-"

// maxTableBytes is the approximate maximum size of an sstable that an Ingest writes.
const maxTableBytes = 64 << 20

// Ingest receives a raft snapshot, and writes its chunks to new sstables. It holds at most one sstable in memory, and
// is not safe for concurrent use.
type Ingest struct {
	db    *engine.DB
	fs    engine.FS
	group GroupID
	// dir is the temporary directory that holds the new sstables.
	dir        string
	tableBytes uint64

	table *engine.TableWriter
	paths []string
	sum   uint32 // the running checksum
	rows  uint64
	// last is the greatest row key received from the snapshot so far.
	last []byte
	// keys holds the Pebble keys of the group's metadata rows, to recognize these rows in the received snapshot.
	keys struct{ applied, closed, confState, restored, scrubbed []byte }

	// applied is the applied log position in the received snapshot.
	applied Applied
	// conf is the raft configuration in the received snapshot.
	conf []byte
	// scrubbed is the revision up to which the snapshot's sender has deleted compacted versions.
	scrubbed int64
	// bulk holds the pending bulk deletes in the received snapshot.
	bulk bulkDeletes

	wroteRestored bool // writeRestored has saved the snapshot's index and term
	complete      bool // the last chunk has arrived
	finished      bool // the new sstables are durable

	// err is the error that ended the ingest.
	err error
	// afterReplaceHook is for tests, and may be nil. It runs when the new rows are readable, before the store reloads.
	afterReplaceHook func()
}

// NewIngest begins an ingest of a group's rows into db, using a temporary directory under dir.
// REQUIRES: db and dir are both on fs.
func NewIngest(db *engine.DB, fs engine.FS, dir string, g GroupID) (*Ingest, error) {
	in := &Ingest{
		db: db, fs: fs, group: g, tableBytes: maxTableBytes,
		dir: fs.PathJoin(dir, fmt.Sprintf("%s%d-%016x", ingestPrefix, g, rand.Uint64())),
	}
	in.keys.applied = g.metaKey(metaApplied)
	in.keys.closed = g.metaKey(metaClosed)
	in.keys.confState = g.metaKey(metaConfState)
	in.keys.restored = g.metaKey(metaRestored)
	in.keys.scrubbed = g.metaKey(metaScrubbed)
	if err := fs.MkdirAll(in.dir, 0o700); err != nil {
		return nil, fmt.Errorf("mvcc: cannot create a temporary directory for an incoming snapshot: %w", err)
	}
	return in, nil
}

// RemoveIngests removes the ingest directories that an earlier process left in dir. It must be
// called before the first NewIngest.
func RemoveIngests(fs engine.FS, dir string) error {
	names, err := fs.List(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	for _, name := range names {
		if strings.HasPrefix(name, ingestPrefix) && err == nil {
			err = fs.RemoveAll(fs.PathJoin(dir, name))
		}
	}
	if err != nil {
		return fmt.Errorf("mvcc: cannot remove temporary directories left by an earlier run: %w", err)
	}
	return nil
}

// Add adds the next chunk of rows from an [Export]. After an error the ingest can only be dropped.
func (in *Ingest) Add(chunk []byte) error {
	if in.err == nil {
		if err := in.add(chunk); err != nil {
			in.err = fmt.Errorf("mvcc: cannot store a chunk of the received snapshot: %w", err)
		}
	}
	return in.err
}

func (in *Ingest) add(chunk []byte) error {
	n := len(chunk) - chunkSumLen
	if n < 1 {
		return fmt.Errorf("a chunk of %d bytes is too short", len(chunk))
	}
	if in.complete {
		return errors.New("received a chunk after the last chunk")
	}
	// Verify the checksum before trusting any part of the chunk.
	if in.sum = crc32.Update(in.sum, castagnoli, chunk[:n]); in.sum != binary.BigEndian.Uint32(chunk[n:]) {
		return errors.New("checksum mismatch: a chunk is damaged or out of order")
	}
	switch kind, body := chunk[0], chunk[1:n]; kind {
	case chunkRows:
		return in.addRows(body)
	case chunkEnd:
		if len(chunk) != chunkEndLen {
			return fmt.Errorf("the last chunk has an invalid length of %d bytes", len(chunk))
		}
		if want := binary.BigEndian.Uint64(body); want != in.rows {
			return fmt.Errorf("received %d rows, expected %d", in.rows, want)
		}
		in.complete = true
		return nil
	default:
		return fmt.Errorf("unknown chunk kind %d; the sender might be running a newer version", kind)
	}
}

func (in *Ingest) addRows(body []byte) error {
	r := wire.NewReader(body)
	for r.Len() > 0 {
		key := r.Bytes()
		value := r.Bytes()
		if r.Err() != nil {
			return errors.New("a row is truncated")
		}
		if err := in.addRow(key, value); err != nil {
			return err
		}
		in.rows++
	}
	return nil
}

func (in *Ingest) addRow(key, value []byte) error {
	// NB: an invalid key must not reach Pebble's comparer.
	if err := in.group.checkKey(key); err != nil {
		return err
	}
	if in.last != nil && engine.Compare(in.last, key) >= 0 {
		return fmt.Errorf("row %x is out of order: the previous row is %x", key, in.last)
	}
	if err := in.captureMetadata(key, value); err != nil {
		return err
	}
	if !in.wroteRestored && engine.Compare(key, in.keys.restored) > 0 {
		if err := in.writeRestored(); err != nil {
			return err
		}
	}
	in.last = append(in.last[:0], key...)
	return in.write(key, value)
}

// captureMetadata inspects a received row, and remembers metadata such as the applied index.
func (in *Ingest) captureMetadata(key, value []byte) (err error) {
	switch {
	case key[2] == tableBulk:
		d, err := decodeBulk(key, value)
		if err != nil {
			return err
		}
		in.bulk = append(in.bulk, d)
	case key[2] != tableMeta:
	case bytes.Equal(key, in.keys.applied):
		if in.applied, err = decodeApplied(value); err != nil {
			return err
		}
		if in.applied.Index == 0 {
			return errors.New("the snapshot has an invalid applied index of 0")
		}
	case bytes.Equal(key, in.keys.confState):
		in.conf = bytes.Clone(value)
	case bytes.Equal(key, in.keys.scrubbed):
		if len(value) != 8 {
			return fmt.Errorf("metadata row %s has an invalid value: %x", metaScrubbed, value)
		}
		in.scrubbed = int64(binary.BigEndian.Uint64(value))
	case bytes.Equal(key, in.keys.closed), bytes.Equal(key, in.keys.restored):
		return fmt.Errorf("unexpected row %x: a snapshot must not contain the sender's local metadata", key)
	}
	return nil
}

// writeRestored writes a row with the snapshot's index and term, under the key in.keys.restored. Rows must be written
// in key order, so call writeRestored before writing any greater key.
func (in *Ingest) writeRestored() error {
	if in.applied.Index == 0 {
		return errors.New("the snapshot has no applied index")
	}
	in.wroteRestored = true
	row := binary.BigEndian.AppendUint64(nil, in.applied.Index)
	return in.write(in.keys.restored, binary.BigEndian.AppendUint64(row, in.applied.Term))
}

func (in *Ingest) write(key, value []byte) error {
	if in.table != nil && (in.table.IsFull() || in.table.Size()+uint64(len(key)+len(value)) > in.tableBytes) {
		if err := in.closeTable(); err != nil {
			return err
		}
	}
	if in.table == nil {
		path := in.fs.PathJoin(in.dir, fmt.Sprintf("%06d.sst", len(in.paths)))
		table, err := engine.NewTableWriter(in.db, in.fs, path)
		if err != nil {
			return err
		}
		in.table = table
		in.paths = append(in.paths, path)
	}
	return in.table.Set(key, value)
}

func (in *Ingest) closeTable() error {
	table := in.table
	in.table = nil
	return table.Close()
}

// Applied returns the applied position stored in the received rows. It is valid after the last chunk.
func (in *Ingest) Applied() Applied { return in.applied }

// ConfState returns the raft configuration stored in the received rows, or nil. It is valid after the last chunk.
func (in *Ingest) ConfState() []byte { return in.conf }

// Scrubbed returns the revision up to which the snapshot's sender has deleted compacted versions. It is valid after the
// last chunk.
func (in *Ingest) Scrubbed() int64 { return in.scrubbed }

// Finish makes the snapshot's sstables durable. It fails if the last chunk has not arrived. Finish may be called more
// than once.
func (in *Ingest) Finish() error {
	if in.err != nil || in.finished {
		return in.err
	}
	if err := in.finish(); err != nil {
		in.err = fmt.Errorf("mvcc: cannot finish receiving the snapshot: %w", err)
	}
	return in.err
}

func (in *Ingest) finish() error {
	if !in.complete {
		return fmt.Errorf("the snapshot is incomplete: the last chunk is missing after %d rows", in.rows)
	}
	if !in.wroteRestored {
		if err := in.writeRestored(); err != nil {
			return err
		}
	}
	if err := in.closeTable(); err != nil {
		return err
	}
	in.finished = true
	return nil
}

// Commit replaces the store's state with the received rows, and reloads the store. If Commit fails, the store must not
// be used again. Only the applying goroutine may call Commit.
//
// REQUIRES: s belongs to the group and the database that were passed to NewIngest.
func (in *Ingest) Commit(ctx context.Context, s *Store) error {
	if err := in.Finish(); err != nil {
		return err
	}
	if s.db != in.db || s.group != in.group {
		panic(fmt.Sprintf("mvcc: cannot ingest rows of group %d into group %d", in.group, s.group))
	}
	if in.applied.Index < s.applied.Index {
		return fmt.Errorf("mvcc: cannot apply the snapshot: its index %d is below the applied index %d", in.applied.Index, s.applied.Index)
	}
	closed, err := s.readMeta(metaClosed)
	if err != nil {
		return err
	}
	// Pause Scrub while the rows are replaced. Otherwise Scrub could overwrite the snapshot's scrubbed revision with
	// its own progress.
	s.scrubMu.Lock()
	defer s.scrubMu.Unlock()
	s.gaps.reset(Latest) // The snapshot may have keys in the gaps.
	// The snapshot lacks the old versions that its sender deleted after a compaction. Compact this store to the same
	// revision, so that reads of these versions are refused.
	s.Compact(in.scrubbed)
	s.scrubStartedRev.Store(in.scrubbed)
	// Register the snapshot's bulk deletes before its rows become visible. Otherwise readers would see deleted keys.
	s.addIngestedBulk(in.bulk)
	// NB: Store.view relies on this order: register the bulk deletes, increment ingestCount, replace the rows.
	s.ingestCount.Add(1)
	lower, upper := in.group.span()
	// Replace the old rows with the new ones, atomically and durably.
	if err := engine.Replace(ctx, in.db, lower, upper, in.paths); err != nil {
		return fmt.Errorf("mvcc: cannot apply the snapshot: %w", err)
	}
	if in.afterReplaceHook != nil {
		in.afterReplaceHook()
	}
	// engine.Replace has erased the closed revision, so write it back. The old value is correct, because the snapshot
	// contains all changes of the old state.
	//
	// The closed revision must not reach the disk before the changes that it covers. No sync is needed to ensure this
	// order: the snapshot is already durable, and Pebble flushes all other writes in order.
	if closed != nil {
		if err := s.db.Set(in.keys.closed, closed, engine.NoSync); err != nil {
			return fmt.Errorf("mvcc: cannot save the closed revision after applying the snapshot: %w", err)
		}
	}
	// Cached key counts stay valid: each is for a fixed revision, and an ingest does not change past revisions.
	return s.load()
}

// Drop removes the temporary files. It may be called more than once, and after Commit.
func (in *Ingest) Drop() {
	if in.table != nil {
		_ = in.closeTable()
	}
	if in.err == nil {
		in.err = errors.New("mvcc: the snapshot ingest was aborted")
	}
	// If this fails, RemoveIngests removes the directory at the next start.
	_ = in.fs.RemoveAll(in.dir)
}

// IngestCount returns the number of raft snapshots that the stores have begun to ingest.
//
// A snapshot can bring bulk deletes whose tombstones are not written yet. So a reader that needs all tombstones must
// get the count, call [Store.FinishDeletes], open a read view, and get the count again. If the count has changed, the
// reader must start over.
func IngestCount(stores []*Store) (n int64) {
	for _, s := range stores {
		n += s.ingestCount.Load()
	}
	return n
}
