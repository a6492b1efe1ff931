package backup

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

const (
	scratchCacheBytes    = 32 << 20
	scratchMemTableBytes = 16 << 20
)

// Scratch configures a temporary directory, into which a backup is restored so that it can be read.
type Scratch struct {
	FS engine.FS
	// Dir is created for each restore, and removed with all its content afterwards.
	Dir string
	// Progress is called for each read from the repository, with the number of bytes read.
	Progress func(n int64)
}

// Restored is a state that has been restored into a scratch directory.
type Restored struct {
	restore *Restore
	// opened holds the result of stores, or nil.
	opened []*mvcc.Store
}

// WithRestored runs the planned restore in a scratch directory, and calls fn with the restored state.
//
// NB: if the database fails, WithRestored returns at once, and fn may still run. After an error, the caller must not
// use variables that it shares with fn. s.Progress is never called after WithRestored has returned.
func (r *Repository) WithRestored(ctx context.Context, p *Plan, s Scratch, fn func(*Restored) error) (err error) {
	// Never reuse a path. A failed database stays open, so it keeps its lock and can still delete files.
	dir := s.FS.PathJoin(s.Dir, rand.Text())
	if err := s.FS.MkdirAll(dir, dirMode); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.FS.RemoveAll(s.Dir)) }()
	if err := r.Copy(ctx, p.Backup, s.FS, dir, s.Progress); err != nil {
		return err
	}
	progress, stopProgress := StoppableProgress(s.Progress)
	defer stopProgress()
	breaker := engine.NewBreaker(func(err error) error { return err })
	return breaker.Do(func() (err error) {
		db, err := engine.Open(engine.Config{
			Dir: dir, FS: s.FS, CacheBytes: scratchCacheBytes, MemTableBytes: scratchMemTableBytes,
			Logger: slog.New(slog.DiscardHandler), Fatal: breaker.Fatal,
		})
		if err != nil {
			return fmt.Errorf("cannot open the database: %w", err)
		}
		defer func() { err = errors.Join(err, db.Close()) }()
		rs := &Restore{Repository: r, DB: db, Progress: progress, Keep: func(string, string) bool { return true }}
		if err := rs.Run(ctx, p); err != nil {
			return err
		}
		return fn(&Restored{restore: rs})
	})
}

// advance applies the changes in p.Segments. The plan must start from the backup that r was restored from.
func (r *Restored) advance(ctx context.Context, p *Plan) error {
	r.opened = nil
	if err := r.restore.advance(ctx, nil, p); err != nil {
		return err
	}
	return r.restore.adopt(ctx, 0)
}

// stores returns the store of each group, in the order of the route table.
func (r *Restored) stores() (stores []*mvcc.Store, err error) {
	if r.opened != nil {
		return r.opened, nil
	}
	for _, g := range r.restore.groups {
		s, err := mvcc.Open(r.restore.DB, g)
		if err != nil {
			return nil, err
		}
		stores = append(stores, s)
	}
	r.opened = stores
	return stores, nil
}

// Compacted returns the compacted revision, or 0.
func (r *Restored) Compacted() int64 { return r.restore.Compacted }

// Hash returns etcd's HashKV of the restored state, as if the state had been compacted at the given revision.
func (r *Restored) Hash(ctx context.Context, compacted int64) (uint32, error) {
	stores, err := r.stores()
	if err != nil {
		return 0, err
	}
	sum, _, err := mvcc.HashKV(ctx, stores, r.restore.Revision, compacted)
	return sum, err
}

// WriteSnapshot writes the restored state in etcd's snapshot format. The snapshot lists no members. If keyPrefix is
// not empty, the snapshot has only the keys that begin with it and their leases, and no users, roles or alarms.
func (r *Restored) WriteSnapshot(ctx context.Context, out io.Writer, keyPrefix string) error {
	stores, err := r.stores()
	if err != nil {
		return err
	}
	view, err := mvcc.NewView(ctx, stores, r.restore.Revision, r.Compacted)
	if err != nil {
		return err
	}
	defer view.Close()
	src := snapshot.Source{View: view, KeyPrefix: []byte(keyPrefix)}
	if keyPrefix == "" {
		if src.Tables, err = snapshot.TablesOf(view); err != nil {
			return err
		}
	}
	w, err := snapshot.New(ctx, src)
	if err != nil {
		return err
	}
	return w.Write(ctx, out)
}

// Keys calls fn with the current version of each key in span. It skips deleted keys, and keys for which filter returns
// false. It visits one raft group after another. fn must not retain its argument.
func (r *Restored) Keys(ctx context.Context, span mvcc.Span, filter func(key []byte) bool, fn func(*mvcc.Version) error) error {
	stores, err := r.stores()
	var last []byte
	newest := func(key []byte, _ mvcc.Revision) (bool, error) {
		first := !bytes.Equal(key, last)
		last = append(last[:0], key...)
		return first && filter(key), nil
	}
	for i := 0; i < len(stores) && err == nil; i++ {
		err = stores[i].Versions(ctx, span, r.restore.Revision, newest, func(v *mvcc.Version) error {
			if v.Tombstone {
				return nil
			}
			return fn(v)
		})
	}
	return err
}
