package member

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/notify"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// records is a cache of record tables (see storage/mvcc/records.go). It reads them from this member's replica of core.
type records struct {
	*env
	backend *backend
	seq     *sequencerLink

	mu sync.Mutex // held while reading a table from core's store or replacing rs.tables
	// tables has an entry for each table that was ever read. An invalidated entry is nil. The map is copied on write,
	// so lookups take no lock.
	tables atomic.Pointer[map[string]*table]
	// changed is notified after any of the tables has changed.
	changed notify.Notifier
}

type table struct {
	version int64
	rows    map[string][]byte
}

func (rs *records) all() map[string]*table {
	if all := rs.tables.Load(); all != nil {
		return *all
	}
	return nil
}

// invalidate drops the given tables from the cache, and returns their names. A nil argument means all tables.
func (rs *records) invalidate(tables []string) []string {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	now := map[string]*table{}
	maps.Copy(now, rs.all())
	if tables == nil {
		tables = slices.Collect(maps.Keys(now))
	}
	for _, t := range tables {
		if now[t] != nil {
			now[t] = nil
		}
	}
	rs.tables.Store(&now)
	return tables
}

// Records returns the version and the rows of this member's copy of a table. The version is the number of changes to
// the table. The caller must not modify the rows. Records fails only if the disk has failed or the member has stopped.
func (m *Member) Records(name string) (version int64, rows map[string][]byte, err error) {
	return m.records.get(name)
}

func (rs *records) get(name string) (version int64, rows map[string][]byte, err error) {
	if t := rs.all()[name]; t != nil {
		return t.version, t.rows, nil
	}
	if !rs.hold() {
		return 0, nil, group.ErrStopped
	}
	defer rs.release()
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if t := rs.all()[name]; t != nil {
		return t.version, t.rows, nil // Another caller has just read the table.
	}
	return rs.readLocked(name)
}

// read loads a table from the core group's store into the cache.
//
// REQUIRES: the databases stay open during the call (see env.hold).
func (rs *records) read(name string) (version int64, rows map[string][]byte, err error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return rs.readLocked(name)
}

func (rs *records) readLocked(name string) (version int64, rows map[string][]byte, err error) {
	// A concurrent write cannot leave stale rows in the cache. Every write is followed by a call to rs.invalidate,
	// which waits for us to release rs.mu and then drops the rows that we cached.
	t := new(table)
	if t.version, t.rows, err = rs.backend.core.store.Records(name); err != nil {
		return 0, nil, err
	}
	now := map[string]*table{}
	maps.Copy(now, rs.all())
	now[name] = t
	rs.tables.Store(&now)
	return t.version, t.rows, nil
}

// LinearizableRecords is like Records, but includes every change acknowledged before the call.
func (m *Member) LinearizableRecords(
	ctx context.Context, name string,
) (version int64, rows map[string][]byte, err error) {
	return m.records.getLatest(ctx, name)
}

func (rs *records) getLatest(ctx context.Context, name string) (version int64, rows map[string][]byte, err error) {
	reply, err := rs.seq.callIdempotent(ctx, methodRecords, []byte(name))
	if err != nil {
		return 0, nil, err
	}
	minVersion, n := binary.Uvarint(reply)
	if n <= 0 {
		return 0, nil, errors.New("member: malformed reply from the leader: cannot decode a table version")
	}
	if err := rs.wait(ctx, name, int64(minVersion)); err != nil {
		return 0, nil, err
	}
	return rs.get(name)
}

// serveVersion runs on the sequencer, and returns a table's current version.
func (rs *records) serveVersion(ctx context.Context, payload []byte) ([]byte, error) {
	if _, err := rs.seq.localPoint(ctx, 0); err != nil {
		return nil, err
	}
	version, _, err := rs.get(string(payload))
	return binary.AppendUvarint(nil, uint64(version)), err
}

// WriteRecords applies writes to the named table of records, provided that the table is at the given version. Otherwise
// it returns evaluate.ErrRecordsChanged. On success it waits until this member has applied the writes, and returns the
// table's new version.
//
// An error from package evaluate means that nothing was written. After any other error, the outcome is unknown.
func (m *Member) WriteRecords(
	ctx context.Context, name string, version int64, writes []mvcc.RecordWrite,
) (now int64, err error) {
	return m.writes.writeRecords(ctx, name, version, writes)
}

func (wp *writePath) writeRecords(
	ctx context.Context, name string, version int64, writes []mvcc.RecordWrite,
) (now int64, err error) {
	if _, err := wp.do(ctx, &evaluate.Records{Table: name, Version: version, Writes: writes}, evaluate.TableVersion{}); err != nil {
		return 0, err
	}
	// Wait until this member has applied the write. wp.do might have returned earlier: after forwarding a write, it
	// waits only for a revision, and a change to records creates no revision.
	return version + 1, wp.records.wait(ctx, name, version+1)
}

// wait blocks until this member has applied the given version of a table, or a later version.
func (rs *records) wait(ctx context.Context, name string, minVersion int64) error {
	ctx, cancel := rs.withRequestTimeout(ctx)
	defer cancel()
	for {
		changed := rs.changed.Wait()
		version, _, err := rs.get(name)
		if err != nil || version >= minVersion {
			return err
		}
		select {
		case <-changed:
		case <-rs.stopCtx.Done():
			return rs.cause(ctx)
		case <-ctx.Done():
			return rs.cause(ctx)
		}
	}
}
