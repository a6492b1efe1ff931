package records

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Cache holds tables of records (see storage/mvcc/records.go). It reads them from this member's replica of core.
type Cache struct {
	env  *node.Env
	core *mvcc.Store

	// index is the index of the last entry of core's log that may have changed a table.
	index atomic.Uint64
	mu    sync.Mutex // held while reading a table from core's store or replacing rs.tables
	// tables has an entry for each table that was ever read. An invalidated entry is nil. The map is copied on write,
	// so lookups take no lock.
	tables  atomic.Pointer[map[string]*table]
	changed node.Notifier
}

// New returns an empty cache of the tables in core's store.
func New(env *node.Env, core *mvcc.Store) *Cache {
	rs := &Cache{env: env, core: core}
	rs.index.Store(core.Applied().Index)
	return rs
}

// Index returns the index in core's log that another member must reach to have the same records as this one.
func (rs *Cache) Index() uint64 { return rs.index.Load() }

// Changed returns a channel that is closed at the next call of NotifyChanged.
func (rs *Cache) Changed() <-chan struct{} { return rs.changed.Wait() }

// NotifyChanged wakes the goroutines that wait for a change of the tables. Call it after Apply or Invalidate, once all
// else that depends on the tables is up to date.
func (rs *Cache) NotifyChanged() { rs.changed.Notify() }

func (rs *Cache) all() map[string]*table {
	if all := rs.tables.Load(); all != nil {
		return *all
	}
	return nil
}

// Apply notes the changes that core's entries up to index have made, and returns the names of their tables.
func (rs *Cache) Apply(index uint64, changes []mvcc.RecordChange) (tables []string) {
	rs.index.Store(index)
	rs.mu.Lock()
	defer rs.mu.Unlock()
	now := maps.Clone(rs.all())
	for _, change := range changes {
		tables = append(tables, change.Table)
		if t := now[change.Table]; t != nil {
			now[change.Table] = t.after(change)
		}
	}
	rs.tables.Store(&now)
	return tables
}

// Invalidate drops all tables, because a snapshot has replaced core's entries up to index. It returns their names.
func (rs *Cache) Invalidate(index uint64) (tables []string) {
	rs.index.Store(index)
	rs.mu.Lock()
	defer rs.mu.Unlock()
	now := map[string]*table{}
	for name := range rs.all() {
		tables = append(tables, name)
		now[name] = nil
	}
	rs.tables.Store(&now)
	return tables
}

// Version is like Get, without the rows. It does not read the table again after a change.
func (rs *Cache) Version(name string) (int64, error) {
	if t := rs.all()[name]; t != nil {
		return t.version, nil
	}
	version, _, err := rs.Get(name)
	return version, err
}

// Changes returns a table's version, and the writes that lead to it from an earlier version, in order. If it no longer has
// them, it returns false, and the caller must use Get. The caller must not modify the values.
func (rs *Cache) Changes(name string, since int64) (version int64, writes []mvcc.RecordWrite, ok bool) {
	t := rs.all()[name]
	if t == nil || since > t.version || t.version-since > int64(len(t.recent)) {
		return 0, nil, false
	}
	return t.version, slices.Concat(t.recent[len(t.recent)-int(t.version-since):]...), true
}

// Get returns the version and the rows of this member's copy of a table. The version is the number of changes to
// the table. The caller must not modify the rows. Get fails only if the disk has failed or the member has stopped.
func (rs *Cache) Get(name string) (version int64, rows map[string][]byte, err error) {
	if t := rs.all()[name]; t != nil && t.rows != nil {
		return t.version, t.rows, nil
	}
	if !rs.env.Hold() {
		return 0, nil, group.ErrStopped
	}
	defer rs.env.Release()
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if t := rs.all()[name]; t != nil && t.rows != nil {
		return t.version, t.rows, nil // Another caller has just read the table.
	}
	return rs.readLocked(name)
}

// Read loads a table from the core group's store into the cache.
//
// REQUIRES: the databases stay open during the call (see node.Env.Hold).
func (rs *Cache) Read(name string) (version int64, rows map[string][]byte, err error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return rs.readLocked(name)
}

func (rs *Cache) readLocked(name string) (version int64, rows map[string][]byte, err error) {
	// A concurrent write cannot leave stale rows in the cache. Every write is followed by a call to Apply or
	// Invalidate, which waits for us to release rs.mu and then drops the rows if they are older.
	t := new(table)
	if t.version, t.rows, err = rs.core.Records(name); err != nil {
		return 0, nil, err
	}
	if old := rs.all()[name]; old != nil && old.version == t.version {
		t.recent = old.recent
		t.recentBytes = old.recentBytes
	}
	now := map[string]*table{}
	maps.Copy(now, rs.all())
	now[name] = t
	rs.tables.Store(&now)
	return t.version, t.rows, nil
}

// Wait blocks until this member has applied the given version of a table, or a later version.
func (rs *Cache) Wait(ctx context.Context, name string, minVersion int64) error {
	ctx, cancel := rs.env.WithRequestTimeout(ctx)
	defer cancel()
	for {
		changed := rs.changed.Wait()
		version, err := rs.Version(name)
		if err != nil || version >= minVersion {
			return err
		}
		select {
		case <-changed:
		case <-rs.env.StopCtx().Done():
			return rs.env.Cause(ctx)
		case <-ctx.Done():
			return rs.env.Cause(ctx)
		}
	}
}

// CheckVersion returns evaluate.ErrRecordsChanged if this member's copy of v.Table is newer than v.Version.
func (rs *Cache) CheckVersion(v evaluate.TableVersion) error {
	if v.Table == "" {
		return nil
	}
	version, err := rs.Version(v.Table)
	if err == nil && version > v.Version {
		err = evaluate.ErrRecordsChanged
	}
	return err
}
