package member

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// The layout of a data directory. <dir> is the folder member/ of --data-dir, or --data-dir itself (layout.go):
//
//	<dir>/VERSION       the member's identity and the format of its data (versionfile.go)
//	<dir>/LOCK          empty; locked while a process has the directory open
//	<dir>/LOCK.pid      the process that has the lock, for error messages
//	<dir>/PEERS         the other members' peer URLs (peersfile.go)
//	<dir>/ORIGIN        identifies the data that the cluster started from (origin.go)
//	<dir>/STARTED       exists once the member has stored data; used to detect data loss (started.go)
//	<dir>/SYNCED        how far the raft logs are synced (raftlog.Mark)
//	<dir>/SEEN          how far the other members' logs are synced (witness.go)
//	<dir>/REPAIR        why the member cannot use its data, and its recent repairs (verdict.go)
//	<dir>/PURGED        the last purge that the member has finished (purger.go)
//	<dir>/WALDIR        where the raft logs are, if not in raft/ (waldir.go)
//	<dir>/damaged/      the old files during a repair; stray/ if they are kept afterwards (aside.go)
//	<dir>/raft/         the raft logs (storage/raftlog); named raft.tmp/ during conversion from log/
//	<dir>/log/          the raft logs in their old format, a Pebble database
//	<dir>/state/        the state, in Pebble
//	<dir>/history/      the history, in Pebble, if enabled; renamed to history.damaged/ if unreadable
//	<dir>/checkpoints/  hard links for backups in progress
//
// These are always in --data-dir:
//
//	fixtures/           certificates of --auto-tls and --peer-auto-tls
//	member/snap         an empty file that keeps etcd from starting here (see blockEtcd)
//	member/wal          the same for older releases, unless the layout is flat
//	checkpoints         a link to member/newer/, if the layout was flat (see leaveSignpost)
//
// Initialization ends by writing VERSION, and a member stores data only after that. So an interrupted initialization
// can safely be repeated. A restore is the exception: it writes state/ first, so an interrupted restore leaves data
// without VERSION. A member refuses to start in such a directory.
//
// The names are part of the file format, and should not be changed.
const (
	versionName = "VERSION"
	tempName    = "VERSION.tmp"
	lockName    = "LOCK"
	holderName  = "LOCK.pid"
	markName    = "SYNCED"
	logName     = "log"
	stateName   = "state"

	logFilesName     = "raft"
	tempLogFilesName = "raft.tmp"

	checkpointsName = "checkpoints"
	historyName     = "history"

	// etcdName is the directory in which etcd keeps its data. etcd needs a directory at snapName in it, so we put a
	// file there to keep etcd from starting by mistake.
	etcdName = "member"
	snapName = "snap"
	walName  = "wal"

	// lostAndFound is the name of a subdirectory that exists at the root of a file system.
	lostAndFound = "lost+found"

	// FixturesName is the directory of self-signed certificates, as in etcd. It may exist before the data
	// directory is initialized.
	FixturesName = "fixtures"
)

// diskWriteCategory is the category under which Pebble's file system counts the writes of DataDir.
const diskWriteCategory = "pebbledash-datadir"

// DataDirConfig specifies the data directory to open.
type DataDirConfig struct {
	Dir string
	// WALDir is as in Config.
	WALDir string
	// FS defaults to the operating system's file system.
	FS engine.FS
	// Logger receives warnings. May be nil.
	Logger *slog.Logger
	// Formats is the newest readable format level. It defaults to group.NewestFormats.
	Formats group.Formats
}

// DataDir is a data directory that this process has locked. It is not safe for concurrent use.
type DataDir struct {
	fs     engine.FS
	dir    string
	lock   io.Closer
	logger *slog.Logger
	// walDir stands for the subdirectory raft/, unless it is empty. walLock is its lock.
	walDir  string
	walLock io.Closer
	// replaceMu lets several goroutines call replaceFile, which has one temporary file.
	replaceMu sync.Mutex
	// maxFormats is the highest data format level that this process can read.
	maxFormats group.Formats
	// clusterFormats is the format level of the cluster that a new member joins, or 0.
	clusterFormats group.Formats
	// minFormats is the format level of a state that was restored before Bind.
	minFormats group.Formats
	// version is the content of VERSION. It is nil in a new directory.
	version *versionFile
	// foreignFiles holds the names of any unrelated files that were in the directory before its initialization.
	foreignFiles []string
}

// newDataDir returns a DataDir for cfg, using defaults for unset fields. It does not touch the disk.
func newDataDir(cfg DataDirConfig) (*DataDir, error) {
	if cfg.Dir == "" {
		return nil, errors.New("no data directory specified")
	}
	if cfg.FS == nil {
		cfg.FS = engine.OSFS()
	}
	return &DataDir{
		fs: cfg.FS, dir: cfg.Dir, logger: cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)),
		maxFormats: cmp.Or(cfg.Formats, group.NewestFormats),
	}, nil
}

// OpenDataDir locks a data directory, creating it if necessary. It cleans up after an interrupted creation. A damaged
// or foreign directory is refused and left untouched.
func OpenDataDir(cfg DataDirConfig) (*DataDir, error) {
	d, err := newDataDir(cfg)
	if err != nil {
		return nil, err
	}
	if err := d.chooseLogDir(cfg.WALDir); err != nil {
		return nil, err
	}
	// Inspect before writing anything, so that a foreign directory stays untouched.
	version, err := d.inspect()
	if err != nil {
		return nil, err
	}
	if len(d.foreignFiles) > 0 {
		d.logger.Warn("ignoring unknown files in the data directory", "dir", d.dir, "files", summarizeNames(d.foreignFiles))
	}
	d.warnOfMode()
	if version == nil {
		if err := d.makeDir(d.dir); err != nil {
			return nil, fmt.Errorf("cannot create data directory %s: %w", d.dir, err)
		}
	}
	if err := d.takeLock(); err != nil {
		return nil, err
	}
	if err := d.loadUnderLock(); err != nil {
		_ = d.Close()
		return nil, err
	}
	return d, nil
}

// loadUnderLock inspects the directory a second time, now that this process holds the directory's lock.
func (d *DataDir) loadUnderLock() error {
	if err := d.lockLogDir(); err != nil {
		return err
	}
	if err := d.writeHolder(); err != nil {
		return fmt.Errorf("cannot write to data directory %s: %w", d.dir, err)
	}
	version, err := d.inspect()
	if err != nil {
		return err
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
		if err := d.fs.Remove(d.path(leftover)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("cannot write to data directory %s: %w", d.dir, err)
		}
	}
	return nil
}

// Identity returns the identity of the member that owns the directory, or false if the directory is new. The caller
// must not modify the result's slices.
func (d *DataDir) Identity() (Identity, bool) {
	if d.version == nil {
		return Identity{}, false
	}
	return d.version.identity, true
}

// CreatedBy returns the version of Pebbledash that created the directory. It returns "" for a new directory.
func (d *DataDir) CreatedBy() string {
	if d.version == nil {
		return ""
	}
	return d.version.createdBy
}

// Bind ties the data directory to one member.
//
// In a new directory, it durably stores the given identity, which must be complete. In an existing directory, it checks
// only the routes, if they are set.
func (d *DataDir) Bind(want Identity, createdBy string) error {
	if d.version != nil {
		if err := d.checkRoutes(want.Routes); err != nil {
			return err
		}
		d.blockEtcd()
		return nil
	}
	if err := want.check(); err != nil {
		return fmt.Errorf("cannot initialize data directory %s: %w", d.dir, err)
	}
	if want.Joined {
		want.Voters = nil // Normalize an empty list to nil, so that the identity is the same after a restart.
	}
	v := &versionFile{format: group.FirstFormats, identity: want, createdBy: createdBy}
	// A member of a new cluster starts at the format level LogFileFormats. A joining member must not exceed its
	// cluster's level, so that the member can be downgraded to the release that its peers run.
	if d.maxFormats >= group.LogFileFormats && (!want.Joined || d.clusterFormats >= group.LogFileFormats) {
		v.format = group.LogFileFormats
	}
	v.format = max(v.format, d.minFormats)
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
func (d *DataDir) blockEtcd() {
	names := []string{d.fs.PathJoin(etcdName, snapName)}
	if d.isNested() {
		names = []string{snapName, walName}
	}
	for _, name := range names {
		if info, err := d.fs.Stat(d.path(name)); err == nil && (!info.IsDir() || name == walName) {
			continue
		}
		err := d.fs.MkdirAll(d.fs.PathDir(d.path(name)), dirMode)
		if err == nil {
			// An empty directory may be in the way of the file, so remove it. This is safe, because Remove fails if the
			// directory has contents.
			err = d.fs.Remove(d.path(name))
		}
		if err == nil || errors.Is(err, fs.ErrNotExist) {
			err = d.writeFile(name, blockerText(name), false)
		}
		if err != nil {
			d.logger.Warn("cannot create the file that keeps etcd from using this data directory by mistake", "error", err)
		}
	}
}

// LogDir returns the directory of the Pebble database that holds the raft logs in their old format.
func (d *DataDir) LogDir() string { return d.path(logName) }

// LogFiles returns the directory for the raft log files. The boolean is false if the logs are still in the old Pebble
// database, [DataDir.LogDir].
func (d *DataDir) LogFiles() (dir string, exists bool, err error) {
	dir = d.path(logFilesName)
	switch _, err := d.fs.Stat(dir); {
	case errors.Is(err, fs.ErrNotExist) || err == nil && d.Formats() < group.LogFileFormats:
		return dir, false, nil
	case err != nil:
		return dir, false, err
	}
	files, err := d.listContents(logFilesName)
	if err != nil || len(files) > 0 {
		return dir, err == nil, err
	}
	// The directory for log files is empty, perhaps because it is a fresh mount point. Older releases kept the raft
	// logs in a Pebble database, so check whether the logs are there.
	rows, err := d.listLogDatabase()
	return dir, err == nil && len(rows) == 0, err
}

// LogConfig returns the configuration that locates the raft log files.
func (d *DataDir) LogConfig() raftlog.Config {
	return raftlog.Config{Dir: d.path(logFilesName), FS: d.fs, MarkPath: d.path(markName), Logger: d.logger}
}

// StateDir returns the directory of the state. That directory exists once the data directory has been initialized.
func (d *DataDir) StateDir() string { return d.path(stateName) }

// HistoryDir returns the directory of the history. The directory might not exist.
func (d *DataDir) HistoryDir() string { return d.path(historyName) }

// checkpointsDir returns the directory for checkpoints. The directory might not exist.
func (d *DataDir) checkpointsDir() string { return d.path(checkpointsName) }

// Close unlocks the directory. The caller must close the databases in the directory first.
func (d *DataDir) Close() error {
	// Ignore the error, because a leftover LOCK.pid does no harm.
	_ = d.fs.Remove(d.path(holderName))
	if d.walLock != nil {
		return errors.Join(d.walLock.Close(), d.lock.Close())
	}
	return d.lock.Close()
}

func (d *DataDir) path(name string) string {
	if name == logFilesName && d.walDir != "" {
		return d.walDir
	}
	return d.fs.PathJoin(d.dir, name)
}

// list returns the file names in a subdirectory. It returns nil if the subdirectory does not exist.
func (d *DataDir) list(sub string) ([]string, error) {
	names, err := d.fs.List(d.path(sub))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return names, err
}

// listContents is like list, but omits lost+found, which even an empty mount point has. It also omits
// what a repair has set aside, and the operator's files in --wal-dir.
func (d *DataDir) listContents(sub string) ([]string, error) {
	names, err := d.list(sub)
	return slices.DeleteFunc(names, func(name string) bool {
		return name == lostAndFound || name == damagedName || name == strayName ||
			sub == logFilesName && d.walDir != "" && !raftlog.IsFileName(name)
	}), err
}

// pebbleFile matches the names of the files of a Pebble database.
var pebbleFile = regexp.MustCompile(`^(LOCK|(MANIFEST|OPTIONS)-\d+|marker\..+|.+\.dbtmp|\d+\.(log|sst|blob))$`)

// listLogDatabase returns the names of Pebble's files in log/. It returns no names if log/ holds no database.
func (d *DataDir) listLogDatabase() ([]string, error) {
	names, err := d.list(logName)
	names = slices.DeleteFunc(names, func(name string) bool { return !pebbleFile.MatchString(name) })
	// If all names end in .log, there is no database. The files may be an operator's logs, such as 20250101.log.
	if !slices.ContainsFunc(names, func(name string) bool { return !strings.HasSuffix(name, ".log") }) {
		return nil, err
	}
	return names, err
}

// checkRemoved takes err, the result of an attempt to remove the subdirectory sub. It returns nil if sub is now gone or
// empty, and err otherwise.
func (d *DataDir) checkRemoved(sub string, err error) error {
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	// A mount point cannot be removed, but does no harm if it is empty.
	if left, lerr := d.listContents(sub); lerr == nil && len(left) == 0 {
		return nil
	}
	return err
}

func (d *DataDir) exists(path string) bool {
	_, err := d.fs.Stat(path)
	return err == nil
}

// makeDir durably creates a directory and its parents.
func (d *DataDir) makeDir(dir string) error {
	var parents []string
	// numMissing is the number of directories that MkdirAll must create.
	numMissing := 0
	for at := dir; d.fs.PathDir(at) != at; at = d.fs.PathDir(at) {
		parents = append(parents, d.fs.PathDir(at))
		if !d.exists(at) {
			numMissing = len(parents)
		}
	}
	if numMissing > 0 {
		if err := d.fs.MkdirAll(dir, dirMode); err != nil {
			return err
		}
	}
	// Sync existing parents too. An earlier process may have created them without syncing.
	for i, parent := range parents {
		// The first numMissing parents must be synced, because MkdirAll has just created a subdirectory in each.
		// For the other parents, tolerate errors such as a read-only file system.
		if err := engine.SyncDir(d.fs, parent); err != nil && (i < numMissing || !cantSync(err)) {
			return err
		}
	}
	return nil
}

// cantSync reports whether err means that a directory cannot be synced, because of its permissions or its file system.
func cantSync(err error) bool {
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, errors.ErrUnsupported) ||
		errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.EROFS)
}

// create sets up a new data directory. It writes VERSION last.
func (d *DataDir) create(v *versionFile) error {
	content := v.encode()
	// Check that the file decodes back to v.
	if decoded, err := decodeVersion(content, d.maxFormats); err != nil || !reflect.DeepEqual(decoded, v) {
		return fmt.Errorf("cannot write the %s file: a member name is not valid UTF-8, or the list of members is too long", versionName)
	}
	logDir := logFilesName
	if v.format < group.LogFileFormats {
		logDir, d.walDir = logName, ""
		// An interrupted first start may have left raft/ behind. Remove it, because older releases delete log/ if raft/
		// exists.
		if err := d.checkRemoved(logFilesName, d.fs.Remove(d.path(logFilesName))); err != nil {
			return err
		}
	}
	for _, name := range []string{logDir, stateName} {
		if err := d.fs.MkdirAll(d.path(name), dirMode); err != nil {
			return err
		}
	}
	// Make the new subdirectories durable before writing the VERSION file.
	if err := errors.Join(d.recordLogDir(), engine.SyncDir(d.fs, d.dir)); err != nil {
		return err
	}
	return d.replaceFile(versionName, content)
}

// replaceFile writes a file atomically and durably.
func (d *DataDir) replaceFile(name string, content []byte) error {
	d.replaceMu.Lock()
	defer d.replaceMu.Unlock()
	if err := d.writeFile(tempName, content, true); err != nil {
		return err
	}
	if err := d.fs.Rename(d.path(tempName), d.path(name)); err != nil {
		return err
	}
	return engine.SyncDir(d.fs, d.dir)
}

// Formats returns the newest format level that the directory may contain, or 0 if the directory is new.
func (d *DataDir) Formats() group.Formats {
	if d.version == nil {
		return 0
	}
	return d.version.format
}

// RaiseFormats durably raises the directory's format level. From then on, binaries that cannot read that level refuse
// the directory. REQUIRES: the directory is not new.
func (d *DataDir) RaiseFormats(level group.Formats) error {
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
		return fmt.Errorf("cannot write %s: %w", d.path(versionName), err)
	}
	d.version = &v
	return nil
}

func (d *DataDir) writeFile(name string, content []byte, sync bool) error {
	f, err := d.fs.Create(d.path(name), diskWriteCategory)
	if err != nil {
		return err
	}
	// Write a copy, because the file system may modify the buffer that it is given.
	_, err = f.Write(bytes.Clone(content))
	if err == nil && sync {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

func (d *DataDir) readFile(name string) ([]byte, error) {
	f, err := d.fs.Open(d.path(name))
	if err != nil {
		return nil, err
	}
	content, err := io.ReadAll(io.LimitReader(f, maxVersionBytes+1))
	return content, errors.Join(err, f.Close())
}
