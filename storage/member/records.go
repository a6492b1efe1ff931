package member

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// records caches the internal tables, such as the table of users or of alarms (see storage/mvcc/records.go). It reads
// them from this member's replica of the core group.
type records struct {
	*env
	backend *backend
	seq     *sequencerLink

	mu sync.Mutex // held while reading a table from core's store or replacing rs.tables
	// tables has an entry for each table that was ever read. The entry is nil if the table must be read again. The
	// map is replaced and never modified, so that a request's lookup takes no lock.
	tables atomic.Pointer[map[string]*table]
	// changed is notified after any of the tables has changed.
	changed notifier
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

// recordsChanged is called with the tables that have changed in the core group, or with nil if any table may have
// changed.
func (m *Member) recordsChanged(tables []string) {
	tables = m.records.invalidate(tables)
	if slices.Contains(tables, MirrorTable) {
		if err := m.loadMirroring(); err != nil {
			m.fail(err)
			return
		}
	}
	if slices.Contains(tables, alarm.Table) {
		if err := m.maybePauseLeases(); err != nil {
			m.fail(err)
			return
		}
	}
	if slices.Contains(tables, formatsTable) {
		if err := m.formats.load(); err != nil {
			m.fail(err)
			return
		}
	}
	if m.cfg.RecordsChanged != nil {
		for _, t := range tables {
			m.cfg.RecordsChanged(t)
		}
	}
	// Notify last, so that waiters see the effects of the callbacks above.
	m.records.changed.notify()
}

// Records returns this member's copy of a table of cluster data, such as users or alarms. It also returns the table's
// version, which counts the changes to the table. The caller must not modify the rows. The call fails only if the disk
// has failed or the member has stopped.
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
	// Core may be changing the table right now, so we may cache stale rows. That is safe: core invalidates the cache
	// after the change. We hold rs.mu, so the invalidation comes after us and drops those rows.
	t := new(table)
	if t.version, t.rows, err = rs.backend.core.store.Records(name); err != nil {
		return 0, nil, err
	}
	now := map[string]*table{name: t}
	for other, rows := range rs.all() {
		if other != name {
			now[other] = rows
		}
	}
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
	reply, err := rs.seq.ask(ctx, methodRecords, []byte(name))
	if err != nil {
		return 0, nil, err
	}
	least, n := binary.Uvarint(reply)
	if n <= 0 {
		return 0, nil, errors.New("member: malformed reply from the leader: " +
			"cannot decode the version of a table of cluster data")
	}
	if err := rs.wait(ctx, name, int64(least)); err != nil {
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

// WriteRecords changes a table with a compare-and-set on its version. It returns the new version once this
// member has applied the change.
//
// If the version does not match, WriteRecords changes nothing and returns evaluate.ErrRecordsChanged. If it
// returns an error that does not come from package evaluate, the change may or may not have been made.
func (m *Member) WriteRecords(
	ctx context.Context, name string, version int64, writes []mvcc.RecordWrite,
) (now int64, err error) {
	return m.writes.writeRecords(ctx, name, version, writes)
}

func (wp *writePath) writeRecords(
	ctx context.Context, name string, version int64, writes []mvcc.RecordWrite,
) (now int64, err error) {
	if _, err := wp.do(ctx, &evaluate.Records{Table: name, Version: version, Writes: writes}, TableVersion{}); err != nil {
		return 0, err
	}
	// Wait until this member has applied the write. wp.do does not ensure this: it waits for a revision, and writing
	// records creates no revision.
	return version + 1, wp.records.wait(ctx, name, version+1)
}

// wait blocks until this member has applied the given version of a table, or a later version.
func (rs *records) wait(ctx context.Context, name string, least int64) error {
	ctx, cancel := rs.withRequestTimeout(ctx)
	defer cancel()
	for {
		changed := rs.changed.wait()
		version, _, err := rs.get(name)
		if err != nil || version >= least {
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
