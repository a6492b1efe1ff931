package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// Config specifies the data directory to open.
type Config struct {
	// Dir is the directory of the member's files. If DataDir, the flag, is set, [FilesDir] finds it instead.
	Dir, DataDir string
	// WALDir is --wal-dir. If it is empty, or if the directory holds a raft log, the log is in the directory.
	WALDir string
	// FS defaults to the operating system's file system.
	FS engine.FS
	// Logger receives warnings. May be nil.
	Logger *slog.Logger
	// Formats is the newest readable format level. It defaults to group.NewestFormats.
	Formats group.Formats
}

// Dir is a data directory that this process has locked. It is not safe for concurrent use.
type Dir struct {
	fs     engine.FS
	dir    string
	lock   io.Closer
	logger *slog.Logger
	// walDir stands for the subdirectory raft/, unless it is empty. walLock is its lock.
	walDir  string
	walLock io.Closer
	// isLogNamed is set if a reader has got walDir from its flag, and not from the file WALDIR.
	isLogNamed bool
	// isLogInferred is set if a reader has no --wal-dir.
	isLogInferred bool
	// hasLogOriginal is SeparateLog.HasOriginal.
	hasLogOriginal bool
	// logConcern says why --wal-dir is ignored. It is zero otherwise.
	logConcern Concern
	// lacksHardLinks is set by Use.
	lacksHardLinks bool
	// pinned is the directory as it was when it was locked. pinnedLog is the same for walDir. It is nil before.
	pinned    inode
	pinnedLog atomic.Pointer[inode]
	// replaceMu lets several goroutines call replaceFile, which has one temporary file.
	replaceMu sync.Mutex
	// maxFormats is the highest data format level that this process can read.
	maxFormats group.Formats
	// version is the content of VERSION. It is nil in a new directory.
	version *versionFile
	// foreignFiles holds the names of any unrelated files that were in the directory before its initialization.
	foreignFiles []string
}

// New returns a Dir for cfg, using defaults for unset fields. It locks and writes nothing.
func New(cfg Config) (*Dir, error) {
	if cfg.FS == nil {
		cfg.FS = engine.OSFS()
	}
	if cfg.DataDir != "" {
		cfg.Dir = FilesDir(cfg.FS, cfg.DataDir)
	}
	if cfg.Dir == "" {
		return nil, errors.New("no data directory specified")
	}
	return &Dir{
		fs: cfg.FS, dir: cfg.Dir, logger: cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)),
		maxFormats: cmp.Or(cfg.Formats, group.NewestFormats),
	}, nil
}

// Open locks a data directory, creating it if necessary. It cleans up after an interrupted creation. A damaged
// or foreign directory is refused and left untouched.
func Open(cfg Config) (*Dir, error) {
	d, err := New(cfg)
	if err != nil {
		return nil, err
	}
	if err := d.chooseLogDir(cfg.WALDir); err != nil {
		return nil, err
	}
	// Inspect before writing anything, so that a foreign directory stays untouched.
	if _, err := d.inspect(); err != nil {
		return nil, err
	}
	if err := d.lockAll(); err != nil {
		return nil, err
	}
	if err := d.load(); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

// Lock locks a data directory, whatever it holds, and creates it if necessary.
func Lock(cfg Config) (*Dir, error) {
	d, err := New(cfg)
	if err != nil {
		return nil, err
	}
	if err := d.chooseLogDir(cfg.WALDir); err != nil {
		return nil, err
	}
	if err := d.lockAll(); err != nil {
		return nil, err
	}
	return d, nil
}

func (d *Dir) lockAll() error {
	if !d.Exists(d.Path(versionName)) {
		if err := d.makeDir(d.dir); err != nil {
			return fmt.Errorf("cannot create data directory %s: %w", d.dir, err)
		}
	}
	d.warnOfMode()
	if err := d.takeLock(); err != nil {
		return err
	}
	err := d.lockLogDir()
	if err == nil {
		d.fs = copyingFS{d.fs}
		err = d.pin()
	}
	if err != nil {
		return errors.Join(err, d.Close())
	}
	return nil
}

// Begin makes a locked directory without a store that of a member of the given cluster.
func (d *Dir) Begin(id identity.Identity, cluster identity.Cluster, createdBy string) error {
	if err := d.load(); err != nil || d.version != nil { // A store may have arrived since the last look.
		return err
	}
	return d.Initialize(id, cluster, createdBy)
}

// Use prepares a locked directory, whose files are fit, for a member with the given routes.
func (d *Dir) Use(routes string) error {
	if err := d.load(); err != nil {
		return err
	}
	if err := d.Bind(identity.Identity{Routes: routes}, ""); err != nil {
		return err
	}
	d.lacksHardLinks = lacksHardLinks(d.fs, d.Path(holderName), d.Path(tempName))
	return nil
}

// load inspects the locked directory, and cleans up after an interrupted creation.
func (d *Dir) load() error {
	if err := d.writeHolder(); err != nil {
		return fmt.Errorf("cannot write to data directory %s: %w", d.dir, err)
	}
	version, err := d.inspect()
	if err != nil {
		return err
	}
	if version == nil && len(d.foreignFiles) > 0 {
		d.logger.Warn("ignoring unknown files in the data directory", "dir", d.dir, "files", SummarizeNames(d.foreignFiles))
	}
	d.version = version
	if version != nil {
		// Sync the directory, because the process that wrote VERSION might have been killed before its own sync.
		if err := engine.SyncDir(d.fs, d.dir); err != nil {
			return fmt.Errorf("cannot sync data directory %s: %w", d.dir, err)
		}
		return d.checkLinks()
	}
	for _, leftover := range []string{tempName, startedName, markName, seenName} {
		if err := d.fs.Remove(d.Path(leftover)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("cannot write to data directory %s: %w", d.dir, err)
		}
	}
	return nil
}

// Identity returns the identity of the member that owns the directory, or false if the directory is new. The caller
// must not modify the result's slices.
func (d *Dir) Identity() (identity.Identity, bool) {
	if d.version == nil {
		return identity.Identity{}, false
	}
	return d.version.identity, true
}

// CreatedBy returns the version of Pebbledash that created the directory. It returns "" for a new directory.
func (d *Dir) CreatedBy() string {
	if d.version == nil {
		return ""
	}
	return d.version.createdBy
}

// Bind ties the data directory to one member.
//
// In a new directory, it durably stores the given identity, which must be complete. In an existing directory, it checks
// only the routes, if they are set.
func (d *Dir) Bind(want identity.Identity, createdBy string) error {
	if d.version != nil {
		if err := d.checkRoutes(want.Routes); err != nil {
			return err
		}
		d.blockEtcd()
		return nil
	}
	if err := want.Check(); err != nil {
		return fmt.Errorf("cannot initialize data directory %s: %w", d.dir, err)
	}
	if want.Joined {
		want.Voters = nil // Normalize an empty list to nil, so that the identity is the same after a restart.
	}
	v := &versionFile{format: min(d.maxFormats, group.NewestFormats), identity: want, createdBy: createdBy}
	if want.Joined {
		// Do not exceed the cluster's level, so that the member can return to the release that its peers run.
		v.format = group.LogFileFormats
	}
	if err := d.create(v); err != nil {
		return fmt.Errorf("cannot create data directory %s: %w", d.dir, err)
	}
	d.version = v
	d.blockEtcd()
	return nil
}

// blockEtcd makes etcd fail to start in this data directory, by creating a file where etcd needs a directory. This
// matters because "kubeadm upgrade" can bring etcd back by mistake, and etcd would serve an empty store.
//
// Errors are only logged, because a member must be able to start on a full disk.
func (d *Dir) blockEtcd() {
	names := []string{d.fs.PathJoin(FolderName, snapName)}
	if d.isNested() {
		names = []string{snapName, walName}
	}
	for _, name := range names {
		if info, err := d.fs.Stat(d.Path(name)); err == nil && (!info.IsDir() || name == walName) {
			continue
		}
		err := d.fs.MkdirAll(d.fs.PathDir(d.Path(name)), DirMode)
		if err == nil {
			// An empty directory may be in the way of the file, so remove it. This is safe, because Remove fails if the
			// directory has contents.
			err = d.fs.Remove(d.Path(name))
		}
		if err == nil || errors.Is(err, fs.ErrNotExist) {
			err = d.WriteFile(name, blockerText(name), false)
		}
		if err != nil {
			d.logger.Warn("cannot create the file that keeps etcd from using this data directory by mistake", "error", err)
		}
	}
}

// LogDir returns the directory of the Pebble database that holds the raft logs in their old format.
func (d *Dir) LogDir() string { return d.Path(logName) }

// LogFiles returns the directory for the raft log files. The boolean is false if the logs are still in the old Pebble
// database, [Dir.LogDir].
func (d *Dir) LogFiles() (dir string, exists bool, err error) {
	dir = d.Path(LogFilesName)
	switch _, err := d.fs.Stat(dir); {
	case errors.Is(err, fs.ErrNotExist) || (err == nil && d.Formats() < group.LogFileFormats):
		return dir, false, nil
	case err != nil:
		return dir, false, err
	}
	files, err := d.listContents(LogFilesName)
	if err != nil || len(files) > 0 {
		return dir, err == nil, err
	}
	// The directory for log files is empty, perhaps because it is a fresh mount point. Older releases kept the raft
	// logs in a Pebble database, so check whether the logs are there.
	rows, err := d.ListLogDatabase()
	return dir, err == nil && len(rows) == 0, err
}

// LogConfig returns the configuration that locates the raft log files.
func (d *Dir) LogConfig() raftlog.Config {
	return raftlog.Config{Dir: d.Path(LogFilesName), FS: d.fs, MarkPath: d.Path(markName), Logger: d.logger}
}

// StateDir returns the directory of the state. That directory exists once the data directory has been initialized.
func (d *Dir) StateDir() string { return d.Path(StateName) }

// HistoryDir returns the directory of the history. The directory might not exist.
func (d *Dir) HistoryDir() string { return d.Path(HistoryName) }

// CheckpointsDir returns the directory for checkpoints. The directory might not exist.
func (d *Dir) CheckpointsDir() string { return d.Path(CheckpointsName) }

// Close unlocks the directory. The caller must close the databases in the directory first.
func (d *Dir) Close() error {
	// Ignore the error, because a leftover LOCK.pid does no harm.
	_ = d.fs.Remove(d.Path(holderName))
	if d.walLock != nil {
		return errors.Join(d.walLock.Close(), d.lock.Close())
	}
	return d.lock.Close()
}

// create sets up a new data directory. It writes VERSION last.
func (d *Dir) create(v *versionFile) error {
	content := v.encode()
	// Check that the file decodes back to v.
	if decoded, err := decodeVersion(content, d.maxFormats); err != nil || !reflect.DeepEqual(decoded, v) {
		return fmt.Errorf("cannot write the %s file: a member name is not valid UTF-8, or the list of members is too long", versionName)
	}
	for _, name := range []string{LogFilesName, StateName} {
		if err := d.fs.MkdirAll(d.Path(name), DirMode); err != nil {
			return err
		}
	}
	// Make the new subdirectories durable before writing the VERSION file.
	if err := engine.SyncDir(d.fs, d.dir); err != nil {
		return err
	}
	if err := d.RecordLogDir(); err != nil {
		return err
	}
	return d.replaceFile(versionName, content)
}

// Formats returns the newest format level that the directory may contain, or 0 if the directory is new.
func (d *Dir) Formats() group.Formats {
	if d.version == nil {
		return 0
	}
	return d.version.format
}

// RaiseFormats durably raises the directory's format level. From then on, binaries that cannot read that level refuse
// the directory. REQUIRES: the directory is not new.
func (d *Dir) RaiseFormats(level group.Formats) error {
	if level > d.maxFormats {
		return fmt.Errorf("%w: it has format level %d, but this binary reads only up to level %d; upgrade the binary",
			errNewerFormat, level, d.maxFormats)
	}
	if level <= d.version.format {
		return nil
	}
	v := *d.version
	v.format = level
	if err := d.replaceFile(versionName, v.encode()); err != nil {
		return fmt.Errorf("cannot write %s: %w", d.Path(versionName), err)
	}
	d.version = &v
	return nil
}

// Initialize makes a new directory that of a member of the given cluster.
func (d *Dir) Initialize(id identity.Identity, cluster identity.Cluster, createdBy string) error {
	if id.Joined {
		if err := d.RememberPeers(cluster.URLsExcept(id.MemberID)); err != nil {
			return fmt.Errorf("member: cannot write the peer URLs to data directory %s: %w", d.dir, err)
		}
	}
	if err := d.WriteOrigin(cluster.Origin); err != nil {
		return err
	}
	if err := d.Bind(id, createdBy); err != nil {
		return fmt.Errorf("member: %w", err)
	}
	if err := d.RaiseFormats(cluster.Formats); err != nil {
		return fmt.Errorf("member: %w", err)
	}
	return nil
}
