package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// RestoreConfig specifies a backup and the member to create from it.
type RestoreConfig struct {
	// Set exactly one of File (a snapshot in etcd's format) and Files (a backup in a repository).
	File  *snapshot.File
	Files *BackupFiles
	// Dir is the data directory to create. It must be missing or empty.
	Dir string
	// IsNested puts the files into the folder member/ of Dir.
	IsNested bool
	// WALDir is as in member.Config. It must hold no raft log.
	WALDir string
	// FS is the file system. If it is nil, the operating system's file system is used.
	FS engine.FS
	// Name, PeerURLs, InitialCluster, ClusterToken and Routes are as in member.Config.
	Name           string
	PeerURLs       []string
	InitialCluster string
	ClusterToken   string
	// Routes assigns keys to groups. A restore from a repository must use the same routes as the backup.
	Routes *route.Table
	// BumpRevision is added to the backup's revision, and the store is compacted at the resulting revision. The
	// compaction makes clients discard their caches, which may be newer than the backup.
	BumpRevision int64
	// RaiseAbove, if positive, makes the new cluster raise its revision by the clock before it serves, and compact it. The
	// new revision also exceeds RaiseAbove, which may differ between the members.
	RaiseAbove int64
	// MemoryBytes, if set, limits the memory that is spent on restoring a large File faster.
	MemoryBytes int64
	// Version is the program's version. The new data directory records it.
	Version string
	Logger  *slog.Logger

	// dropsAlarms leaves out the old cluster's alarms.
	dropsAlarms bool
}

// RestoreResult describes the result of Restore.
type RestoreResult struct {
	ClusterID, MemberID uint64
	// Revision and Compacted are the member's initial revision and compacted revision.
	Revision, Compacted int64
	// Versions and Leases count the versions and leases that were restored from an etcd snapshot file.
	Versions, Leases int64

	hasDroppedAlarms bool
	// source names the backup or the snapshot. It is recorded in the member's ORIGIN file.
	source string
}

// BackupFiles names a backup repository, and the files in it from which to restore.
type BackupFiles struct {
	Repository *backup.Repository
	Plan       *backup.Plan
	// Progress is called with the number of bytes read.
	Progress func(n int64)
}

// Restore creates a data directory from a backup, for one member of a new cluster. All members must be restored from
// the same backup.
//
// A failed Restore leaves nothing behind. After a disk failure the caller must not close cfg.File, which may still be
// in use.
func Restore(ctx context.Context, cfg RestoreConfig) (_ RestoreResult, err error) {
	if cfg.FS == nil {
		cfg.FS = engine.OSFS()
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Routes == nil {
		cfg.Routes = route.CoreOnly()
	}
	if f := cfg.Files; f != nil && f.Plan.Backup.Routes != cfg.Routes.String() {
		return RestoreResult{}, fmt.Errorf("a restore cannot change the raft groups: the backup has %q, but %q was requested",
			f.Plan.Backup.Routes, cfg.Routes.String())
	}
	initial, err := identity.ParseInitialCluster(cfg.InitialCluster, cfg.ClusterToken)
	if err != nil {
		return RestoreResult{}, err
	}
	self, err := initial.Member(cfg.Name)
	if err != nil {
		return RestoreResult{}, err
	}
	if err := initial.CheckAdvertised(ctx, cfg.Name, cfg.PeerURLs, identity.ResolveTCP); err != nil {
		return RestoreResult{}, err
	}
	if names, _ := cfg.FS.List(cfg.WALDir); cfg.WALDir != "" && slices.ContainsFunc(names, raftlog.IsFileName) {
		return RestoreResult{}, fmt.Errorf("--wal-dir=%s holds a raft log: set another --wal-dir, or move the log away", cfg.WALDir)
	}
	cfg.Dir = cfg.FS.PathJoin(cfg.Dir) // Clean the path, so that prepareCleanup and datadir.Dir see the same directory.
	remove, err := prepareCleanup(cfg.FS, cfg.Dir)
	if err != nil {
		return RestoreResult{}, err
	}
	if cfg.IsNested {
		cfg.Dir = cfg.FS.PathJoin(cfg.Dir, datadir.FolderName)
	}
	dir, err := datadir.Open(datadir.Config{Dir: cfg.Dir, WALDir: cfg.WALDir, FS: cfg.FS, Logger: cfg.Logger})
	if err != nil {
		_, stateErr := cfg.FS.Stat(cfg.FS.PathJoin(cfg.Dir, datadir.StateName))
		if !errors.Is(stateErr, fs.ErrNotExist) || errors.Is(err, datadir.ErrLocked) {
			return RestoreResult{}, err // Do not clean up, because the directory may belong to another process.
		}
		return RestoreResult{}, errors.Join(err, remove())
	}
	if _, isMember := dir.Identity(); isMember {
		// The directory was empty at the earlier check, but another process has filled it meanwhile. Do not clean up.
		return RestoreResult{}, errors.Join(fmt.Errorf("data directory %s already contains a member's data", cfg.Dir), dir.Close())
	}
	defer func() {
		err = errors.Join(err, dir.Close())
		if err != nil {
			err = errors.Join(err, remove())
		}
	}()
	id := identity.Identity{
		Name: cfg.Name, ClusterID: initial.ID, MemberID: self.ID,
		Routes: cfg.Routes.String(), Voters: initial.Members,
	}
	res, err := restoreUnnamed(ctx, cfg, dir)
	if err != nil {
		return RestoreResult{}, err
	}
	origin, err := cfg.requestRaise(dir, res)
	if err != nil {
		return RestoreResult{}, err
	}
	if err := dir.WriteOrigin(origin); err != nil {
		return RestoreResult{}, err
	}
	// Create the VERSION file last, because it marks the data directory as complete.
	if err := dir.Bind(id, cfg.Version); err != nil {
		return RestoreResult{}, fmt.Errorf("member: %w", err)
	}
	res.ClusterID = id.ClusterID
	res.MemberID = id.MemberID
	return res, nil
}

// requestRaise notes c.RaiseAbove in dir, and returns the member's origin. Members that disagree about a raise have
// different origins, and so refuse each other.
func (c *RestoreConfig) requestRaise(dir *datadir.Dir, res RestoreResult) (identity.Origin, error) {
	origin := identity.Origin{Revision: res.Revision, Compacted: res.Compacted, Source: res.source}
	if c.RaiseAbove <= 0 {
		return origin, nil
	}
	origin.Source += ", with a new revision"
	return origin, dir.RequestRaise(c.RaiseAbove)
}

// prepareCleanup checks that dir is missing or empty, and returns a function that removes the files of a failed
// restore.
func prepareCleanup(fsys engine.FS, dir string) (remove func() error, err error) {
	names, err := fsys.List(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return nil, fmt.Errorf("cannot read data directory %s: %w", dir, err)
	default:
		for _, name := range names {
			if name != datadir.LostAndFound { // The root of a file system may contain lost+found.
				return nil, fmt.Errorf("data directory %s is not empty (%s): a restore needs a new or empty directory; set another --data-dir, or move this directory away", dir, datadir.SummarizeNames(names))
			}
		}
		return func() error {
			var errs []error
			for _, name := range datadir.OwnNames() {
				errs = append(errs, fsys.RemoveAll(fsys.PathJoin(dir, name)))
			}
			return errors.Join(errs...)
		}, nil
	}
	// List the parent directories that the restore will create. The cleanup removes them only if they are empty,
	// because another process may have put files there.
	var createdDirs []string
	top := dir
	for parent := fsys.PathDir(dir); parent != fsys.PathDir(parent); parent = fsys.PathDir(parent) {
		if _, err := fsys.Stat(parent); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		createdDirs = append(createdDirs, parent)
		top = parent
	}
	// top is the outermost directory that the restore will create. Fail if that path is a broken symbolic link. Stat
	// reports such a link as missing, so the cleanup below would mistake the link for our directory and remove it.
	if names, _ := fsys.List(fsys.PathDir(top)); slices.Contains(names, fsys.PathBase(top)) {
		// The path exists in its parent directory, although Stat did not find it earlier. So it is either a broken link
		// or a directory that another process has just created. A second Stat tells the two cases apart.
		if _, err := fsys.Stat(top); err != nil {
			return nil, datadir.BrokenLinkError(top)
		}
	}
	return func() error {
		err := fsys.RemoveAll(dir)
		for _, parent := range createdDirs {
			if fsys.Remove(parent) != nil {
				break
			}
		}
		return err
	}, nil
}

const restoreCacheBytes = 64 << 20

// memTableBytes returns the size of a restore's memtables. Each flush makes a blob file, and Pebble writes all values once
// more if they are spread over hundreds of these. So a larger snapshot gets larger memtables.
func (c *RestoreConfig) memTableBytes() uint64 {
	const (
		minBytes = 32 << 20
		maxBytes = 256 << 20
		flushes  = 128
	)
	if c.File == nil {
		return minBytes
	}
	// Up to three memtables exist at once, counting the small ones with which Pebble begins.
	return uint64(max(min(c.File.Size()/flushes, maxBytes, cmp.Or(c.MemoryBytes/4, maxBytes)), minBytes))
}

// ImportState is like [Restore], but writes only the state, and does not clean up. It uses cfg.File, Dir, Routes and
// Logger.
func ImportState(ctx context.Context, cfg RestoreConfig) (RestoreResult, error) {
	dir, err := datadir.New(datadir.Config{Dir: cfg.Dir})
	if err != nil {
		return RestoreResult{}, err
	}
	cfg.FS = dir.FS()
	return restoreState(ctx, cfg, dir)
}

// restoreUnnamed is like restoreState, but a killed process leaves nothing of what it has decrypted.
func restoreUnnamed(ctx context.Context, cfg RestoreConfig, dir *datadir.Dir) (RestoreResult, error) {
	if cfg.Files == nil || !cfg.Files.Repository.IsEncrypted() || cfg.FS != engine.OSFS() {
		return restoreState(ctx, cfg, dir)
	}
	unnamed := engine.NewUnnamedFS()
	defer unnamed.Close()
	cfg.FS = unnamed
	res, err := restoreState(ctx, cfg, dir)
	if err != nil {
		return res, err
	}
	return res, unnamed.Publish()
}

// restoreState creates the Pebble database in dir, and fills it from the backup or snapshot file in cfg.
func restoreState(ctx context.Context, cfg RestoreConfig, dir *datadir.Dir) (RestoreResult, error) {
	if err := cfg.FS.MkdirAll(dir.StateDir(), datadir.DirMode); err != nil {
		return RestoreResult{}, err
	}
	if f := cfg.Files; f != nil {
		if err := f.Repository.Copy(ctx, f.Plan.Backup, cfg.FS, dir.StateDir(), f.Progress); err != nil {
			return RestoreResult{}, err
		}
		progress, stopProgress := backup.StoppableProgress(f.Progress)
		defer stopProgress()
		files := *f
		files.Progress = progress
		cfg.Files = &files
	}
	var res RestoreResult
	breaker := engine.NewBreaker(func(err error) error { return fmt.Errorf("%w: %w", errUnwritable, err) })
	err := breaker.Do(func() error {
		db, err := engine.Open(engine.Config{
			Dir: dir.StateDir(), FS: cfg.FS, MemTableBytes: cfg.memTableBytes(), IsRestore: true,
			CacheBytes: restoreCacheBytes + 2*int64(cfg.memTableBytes()), // Pebble counts the memtables too.
			Logger:     cfg.Logger, Fatal: breaker.Fatal,
		})
		if err != nil {
			return err
		}
		if err = restoreRows(ctx, cfg, db, &res); err == nil {
			err = noteQuotas(db, &res)
		}
		return errors.Join(err, db.Close())
	})
	if err != nil {
		return RestoreResult{}, err // Do not read res, because the function above may still change it.
	}
	return res, nil
}

// errUnwritable means that the state could not be written.
var errUnwritable = errors.New("cannot write to the data directory")

func restoreRows(ctx context.Context, cfg RestoreConfig, db *engine.DB, res *RestoreResult) error {
	keep := func(table, row string) bool {
		if cfg.dropsAlarms && table == alarm.Table && row != "" {
			res.hasDroppedAlarms = true
			return false
		}
		return KeepsRecord(table, row)
	}
	if f := cfg.Files; f != nil {
		rs := backup.Restore{Repository: f.Repository, DB: db, Keep: keep, Bump: cfg.BumpRevision, Progress: f.Progress}
		err := rs.Run(ctx, f.Plan)
		res.Revision = rs.Revision
		res.Compacted = rs.Compacted
		res.source = rs.Source(f.Plan)
		return err
	}
	sum, err := cfg.File.Fingerprint(ctx)
	if err != nil {
		return err
	}
	res.source = fmt.Sprintf("snapshot %08x", sum)
	var groups []mvcc.GroupID
	for _, g := range cfg.Routes.Groups() {
		groups = append(groups, g.ID)
	}
	to := mvcc.NewRestore(db, groups, cfg.Routes.Of)
	defer to.Drop()
	to.ExpectBytes(cfg.File.Size())
	compacted, scrubbed, err := cfg.File.Compacted()
	if err != nil {
		return err
	}
	var newest int64
	// File.Versions and File.Leases wrap their callbacks' errors in snapshot.ErrDamaged. Even so, a failed write is
	// never reported as a damaged file: Pebble writes in the background, and reports failed writes through Fatal (see
	// restoreState).
	last, err := cfg.File.Versions(ctx, func(v *mvcc.Version) error {
		res.Versions++
		newest = max(newest, v.Rev.Main)
		return to.Version(v)
	})
	if err != nil {
		return err
	}
	err = cfg.File.Leases(ctx, func(l snapshot.Lease) error {
		res.Leases++
		return to.Lease(l.ID, l.TTL, l.Remaining)
	})
	if err != nil {
		return err
	}
	if err := restoreRecords(cfg.File, to, keep); err != nil {
		return err
	}
	if err := restoreQuotas(cfg, to, newest); err != nil {
		return err
	}
	revision := max(last, compacted, mvcc.FirstRevision)
	if cfg.BumpRevision > 0 {
		revision += cfg.BumpRevision
		compacted = revision
	}
	res.Revision = revision
	res.Compacted = compacted
	return to.Finish(revision, compacted, scrubbed)
}

// KeepsRecord reports whether a restore keeps the given record. The secret that signs tokens is left out,
// because anyone with the backup could use it to forge tokens.
func KeepsRecord(table, row string) bool {
	return (table == auth.Table && !auth.IsSecret(row)) || table == alarm.Table || table == snapshot.QuotasTable
}

// restoreRecords restores users, roles and alarms, as etcd does. An alarm stays raised until it is
// disarmed, even if the member that raised it is gone.
func restoreRecords(file *snapshot.File, to *mvcc.Restore, keep func(table, row string) bool) error {
	tables, err := file.Tables()
	if err != nil {
		return err
	}
	users, err := auth.FromBuckets(tables)
	if err != nil {
		return err
	}
	alarms, err := alarm.FromBuckets(tables)
	if err != nil {
		return err
	}
	rows := map[string][]mvcc.RecordWrite{}
	for _, w := range users {
		rows[auth.Table] = append(rows[auth.Table], mvcc.RecordWrite(w))
	}
	for _, row := range alarms {
		if keep(alarm.Table, row) {
			rows[alarm.Table] = append(rows[alarm.Table], mvcc.RecordWrite{Key: row, Value: []byte{}})
		}
	}
	for table, writes := range rows {
		if err := to.Records(table, writes); err != nil {
			return err
		}
	}
	return nil
}

// RestoreInPlace sets aside the store in a locked directory, and makes a new one for the given member. It uses cfg.File,
// RaiseAbove, Version and Logger.
func RestoreInPlace(ctx context.Context, cfg RestoreConfig, dir *datadir.Dir, id identity.Identity) (res RestoreResult, err error) {
	if cfg.Routes, err = route.Decode(id.Routes); err != nil {
		return res, err
	}
	if _, err = dir.SetAside("before-salvage", &datadir.Verdict{HasStrayWrites: true}); err != nil {
		return res, err
	}
	cfg.FS = dir.FS()
	if res, err = restoreState(ctx, cfg, dir); err != nil {
		return res, err
	}
	origin, err := cfg.requestRaise(dir, res)
	if err != nil {
		return res, err
	}
	return res, dir.Initialize(id, identity.Cluster{Origin: origin}, cfg.Version)
}
