package inspect

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/keyspace"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
	"github.com/pebbledash/pebbledash/storage/route"
)

// cacheBytes is the size of each database's block cache.
const cacheBytes = 32 << 20

// Config names the directory to inspect.
type Config struct {
	// Dir is the data directory of a member. Required.
	Dir string
	// WALDir is as in SalvageConfig.
	WALDir string
	// FS defaults to the operating system's file system.
	FS engine.FS
	// HistoryBytes limits the memory that the History method uses for values. It defaults to 128 MiB.
	HistoryBytes int
}

// Dir is a data directory that is open for inspection. Call Close when done.
type Dir struct {
	dir    *member.DataDir
	fs     engine.FS
	id     member.Identity
	routes *route.Table
	// The raft logs are in logFiles or in logDB. If they cannot be read, both are nil and logsErr holds the reason.
	logFiles *raftlog.Files
	logDB    *engine.DB
	logsErr  error
	state    *engine.DB
	guarded  *engine.Guard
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
	dir, err := member.OpenForInspection(member.DataDirConfig{Dir: cfg.Dir, WALDir: cfg.WALDir, FS: cfg.FS})
	if engine.IsDamage(err) {
		return nil, &Damage{"", err.Error()}
	}
	if err != nil {
		return nil, err
	}
	d := &Dir{dir: dir, fs: cfg.FS, guarded: engine.NewGuard(), historyBytes: cmp.Or(cfg.HistoryBytes, 128<<20)}
	d.id, _ = dir.Identity()
	if d.routes, err = route.Decode(d.id.Routes); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	err = d.guard(func() (err error) {
		d.logsErr = d.openLogs(cfg.FS)
		d.state, err = d.open(engine.ReadConfig{Dir: dir.StateDir(), FS: cfg.FS})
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

func (d *Dir) open(cfg engine.ReadConfig) (*engine.DB, error) {
	cfg.CacheBytes = cacheBytes
	cfg.Fatal = d.guarded.Fatal
	return engine.OpenReadOnly(cfg)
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
	if d.logDB != nil {
		_ = d.guard(d.logDB.Close)
	}
	if d.logFiles != nil {
		_ = d.logFiles.Close()
	}
	return d.dir.Close()
}

// Identity returns the identity of the directory's member.
func (d *Dir) Identity() member.Identity { return d.id }

// CreatedBy returns the version of Pebbledash that created the directory.
func (d *Dir) CreatedBy() string { return d.dir.CreatedBy() }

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
			return nil, fmt.Errorf("cannot open raft group %q: %w", g.Name, err)
		}
		stores[g.ID] = s
	}
	return keyspace.New(d.routes, stores), nil
}
