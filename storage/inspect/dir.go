package inspect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/keyspace"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// cacheBytes is the size of each database's block cache.
const cacheBytes = 32 << 20

// advice tells the operator what to do about damage.
const advice = "do not start a member from this directory. If the other members are healthy, replace this member with " +
	"a new, empty one (etcdctl member remove, then member add). Otherwise, restore a snapshot (pebbledash snapshot " +
	"restore)"

// Advice returns the remedy for a damaged data directory.
func Advice() string { return advice }

// Config names the directory to inspect.
type Config struct {
	// Dir is the data directory of a member. Required.
	Dir string
	// FS defaults to the operating system's file system.
	FS engine.FS
	// HistoryBytes limits the memory that the History method uses for values. It defaults to 128 MiB.
	HistoryBytes int
}

// Dir is a data directory that is open for inspection. Call Close when done.
type Dir struct {
	path   string
	dir    *member.DataDir
	id     member.Identity
	routes *route.Table
	// logs is nil if the raft logs cannot be read. logsErr then holds the reason.
	logs    logs
	logsErr error
	state   *engine.DB
	guarded *engine.Guard
	// history is nil if the directory has no history, or if historyErr is set.
	history    *history.Store
	historyErr error
	// historyBytes limits the memory that the History method uses for values.
	historyBytes int
}

// Open opens a data directory. It returns member.ErrLocked if a running member is using the directory.
func Open(cfg Config) (*Dir, error) {
	if cfg.FS == nil {
		cfg.FS = engine.OSFS()
	}
	dir, err := member.OpenForInspection(member.DataDirConfig{Dir: cfg.Dir, FS: cfg.FS})
	if err != nil {
		return nil, err
	}
	d := &Dir{path: cfg.Dir, dir: dir, guarded: engine.NewGuard(), historyBytes: cmp.Or(cfg.HistoryBytes, 128<<20)}
	d.id, _ = dir.Identity()
	if d.routes, err = route.Decode(d.id.Routes); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	err = d.guard(func() (err error) {
		d.logs, d.logsErr = d.openLogs(cfg.FS)
		d.state, err = d.open(cfg.FS, dir.StateDir())
		return err
	})
	if err != nil {
		damage := &Damage{"", fmt.Sprintf("a database cannot be opened: %v", err)}
		return nil, errors.Join(cmp.Or[error](dir.CheckReadable(), damage), d.Close())
	}
	if dir.HasHistory() {
		d.history, d.historyErr = history.OpenReadOnly(history.Config{
			Dir: dir.HistoryDir(), FS: cfg.FS, Prefix: route.Prefix(d.routes.EtcdPrefix()),
		})
	}
	return d, nil
}

func (d *Dir) open(from engine.FS, path string) (*engine.DB, error) {
	return engine.OpenReadOnly(engine.ReadConfig{
		Dir: path, FS: from, CacheBytes: cacheBytes, Fatal: d.guarded.Fatal,
	})
}

// guard calls fn. If Pebble panics because data is damaged, guard returns an error instead.
func (d *Dir) guard(fn func() error) error { return d.guarded.Do(fn) }

// Close closes the databases and unlocks the directory.
func (d *Dir) Close() error {
	if d.history != nil {
		_ = d.history.Close() // Nothing was written, so the error does not matter.
	}
	// Ignore errors from closing the databases, because nothing was written. Such errors are expected after a read of
	// damaged data.
	if d.state != nil {
		_ = d.guard(d.state.Close)
	}
	if d.logs != nil {
		_ = d.guard(d.logs.Close)
	}
	return d.dir.Close()
}

// Identity returns the identity of the directory's member.
func (d *Dir) Identity() member.Identity { return d.id }

// CreatedBy returns the version of Pebbledash that created the directory.
func (d *Dir) CreatedBy() string { return d.dir.CreatedBy() }

// Group describes one group in the directory.
type Group struct {
	ID   mvcc.GroupID
	Name string
	// Applied is the last log entry that was applied to the state.
	Applied mvcc.Applied
	// The revisions in [Compacted, Revision] can be read.
	Revision, Compacted int64
	// Begun is set if anything was ever written to the group's raft log.
	Begun bool
	// First and Last are the indexes of the raft log's first and last entries, if it has any.
	First, Last uint64
	// LastTerm is the term of the log's last entry.
	LastTerm uint64
	// Term, Vote and Commit are raft's hard state.
	Term, Vote, Commit uint64
	// Bytes is the total size of the stored versions of keys.
	Bytes int64
	// Disk is the disk space that the group's whole state takes.
	Disk uint64
	// Replicas is raft's configuration.
	Replicas group.Replicas
	Records  []mvcc.RecordTable
}

// Unapplied returns the number of log entries that are not applied to the state. Some may be uncommitted.
func (g *Group) Unapplied() uint64 {
	if !g.Begun || g.Last < g.Applied.Index {
		return 0
	}
	return g.Last - g.Applied.Index
}

// Groups describes all groups, core first.
func (d *Dir) Groups() (all []Group, err error) {
	err = d.guard(func() error {
		for _, g := range d.routes.Groups() {
			info, err := d.group(g)
			if err != nil {
				return fmt.Errorf("cannot read group %s: %w", g.Name, err)
			}
			all = append(all, info)
		}
		return nil
	})
	return all, err
}

func (d *Dir) group(g route.Group) (info Group, err error) {
	store, err := mvcc.Open(d.state, g.ID)
	if err != nil {
		return info, err
	}
	info = Group{
		ID: g.ID, Name: g.Name, Applied: store.Applied(),
		Revision: store.Revision(), Compacted: store.Compacted(), Bytes: store.Bytes(),
	}
	if info.Disk, err = store.DiskUsage(); err != nil {
		return info, err
	}
	row, err := store.ConfState()
	if err != nil {
		return info, err
	}
	if info.Replicas, err = group.DecodeReplicas(row); err != nil {
		return info, err
	}
	if err := store.RecordTables(func(t mvcc.RecordTable) { info.Records = append(info.Records, t) }); err != nil {
		return info, err
	}
	return info, d.log(g.ID, &info)
}

// log reads a group's log, and checks that no entry is missing.
func (d *Dir) log(g mvcc.GroupID, info *Group) error {
	if d.logsErr != nil {
		return d.logsErr
	}
	log, err := group.OpenLog(d.logs, g)
	if err != nil {
		return err
	}
	if info.Begun = log.Bootstrapped(); !info.Begun {
		return nil
	}
	if info.First, err = log.FirstIndex(); err != nil {
		return err
	}
	if info.Last, err = log.LastIndex(); err != nil {
		return err
	}
	if info.LastTerm, err = log.Term(info.Last); err != nil {
		return err
	}
	hard, _, err := log.InitialState()
	if err != nil {
		return err
	}
	info.Term, info.Vote, info.Commit = hard.GetTerm(), hard.GetVote(), hard.GetCommit()
	return nil
}

// Incomplete checks whether the member stopped halfway through applying a change to several groups. It returns the
// names of the groups that have not applied their part. Replaying their logs might not help, because the entry may
// never have reached this member.
//
// NB: only the latest such change is checked, because core keeps no record of earlier ones.
func (d *Dir) Incomplete() (names []string, err error) {
	err = d.guard(func() error {
		space, err := d.space()
		if err != nil {
			return err
		}
		decided, parts, err := sequencer.LastDecision(space.Store(mvcc.CoreGroup))
		if err != nil {
			return err
		}
		groups := d.routes.Groups()
		for _, g := range groups {
			switch completed := space.Store(g.ID).Applied().Completed; {
			case completed < decided && slices.Contains(parts, g.ID):
				names = append(names, g.Name)
			case completed > decided && !slices.Contains(names, groups[0].Name):
				// Core lags: g has applied a completion, but core has not applied its decision.
				names = append(names, groups[0].Name)
			}
		}
		return nil
	})
	return names, err
}

// Members returns the members in core's state, and the IDs of the removed ones.
func (d *Dir) Members() (members []member.Info, removed []uint64, err error) {
	err = d.guard(func() error {
		core, err := mvcc.Open(d.state, mvcc.CoreGroup)
		if err == nil {
			members, removed, err = member.StoredMembers(core)
		}
		return err
	})
	return members, removed, err
}

// space opens the states of all groups as one key space.
func (d *Dir) space() (*keyspace.Space, error) {
	stores := map[mvcc.GroupID]*mvcc.Store{}
	for _, g := range d.routes.Groups() {
		s, err := mvcc.Open(d.state, g.ID)
		if err != nil {
			return nil, fmt.Errorf("cannot open group %s: %w", g.Name, err)
		}
		stores[g.ID] = s
	}
	return keyspace.New(d.routes, stores), nil
}

// Keys calls fn for every key with the prefix, in order. A revision of 0 means the latest applied one.
func (d *Dir) Keys(ctx context.Context, prefix []byte, revision int64, keysOnly bool, fn func(*mvccpb.KeyValue) error) error {
	return d.guard(func() error {
		space, err := d.space()
		if err != nil {
			return err
		}
		switch head, compacted := space.Revision(), space.Compacted(); {
		case revision == 0:
			revision = mvcc.Latest
		case revision < 0 || revision > head:
			return fmt.Errorf("revision %d does not exist: the data directory is at revision %d", revision, head)
		case revision < compacted:
			return fmt.Errorf("revision %d has been compacted; revisions %d to %d can be read", revision, compacted, head)
		}
		cur, err := space.Scan(ctx, prefixSpan(prefix), revision)
		if err != nil {
			return err
		}
		for cur.Next() {
			kv, err := cur.KV(keysOnly)
			if err == nil {
				err = fn(kv)
			}
			if err != nil {
				return errors.Join(err, cur.Close())
			}
		}
		return errors.Join(cur.Err(), cur.Close())
	})
}

// prefixSpan is the span of the keys that begin with a prefix.
func prefixSpan(prefix []byte) mvcc.Span {
	end := append([]byte{}, prefix...)
	for len(end) > 0 && end[len(end)-1] == 0xff {
		end = end[:len(end)-1]
	}
	if len(end) == 0 {
		return mvcc.Span{Key: prefix}
	}
	end[len(end)-1]++
	return mvcc.Span{Key: prefix, End: end}
}

// History calls fn for every stored version of a key, including compacted versions, oldest first. Each Version is valid
// only until fn returns.
func (d *Dir) History(ctx context.Context, key []byte, fn func(*mvcc.Version) error) error {
	if d.historyErr != nil {
		return fmt.Errorf("the history cannot be read: %w", d.historyErr)
	}
	// The versions must be sorted, but might not all fit in memory. So scan them repeatedly, and collect the next
	// oldest batch in each pass.
	for after := (mvcc.Revision{}); ; {
		w := versionWindow{after: after, limit: d.historyBytes}
		if err := d.eachVersion(ctx, key, w.add); err != nil {
			return err
		}
		for _, v := range w.sorted() {
			if err := fn(v); err != nil {
				return err
			}
			after = v.Rev
		}
		if !w.isCut {
			return nil
		}
	}
}

// eachVersion calls fn for every stored version of a key, in no order. A version may be passed twice.
func (d *Dir) eachVersion(ctx context.Context, key []byte, fn func(*mvcc.Version) error) error {
	err := d.guard(func() error {
		space, err := d.space()
		if err != nil {
			return err
		}
		return space.Store(space.Of(key)).History(ctx, key, fn)
	})
	if err != nil || d.history == nil {
		return err
	}
	return d.history.Read(ctx, mvcc.SpanOf(key, nil), time.Time{}, history.Latest, fn)
}
