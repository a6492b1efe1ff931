package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// A File is present, absent or unreadable.
type File[T any] struct {
	Value     T
	IsPresent bool
	// Err is set if the file is unreadable.
	Err error
}

func fileOf[T any](value T, err error) File[T] {
	switch {
	case err == nil:
		return File[T]{Value: value, IsPresent: true}
	case errors.Is(err, fs.ErrNotExist):
		return File[T]{}
	}
	return File[T]{Err: err}
}

// Facts describe a data directory.
type Facts struct {
	// Path is the directory of the member's files.
	Path string
	// Home has only its places. It and both fields HidesMounts are set only by [SurveyWithHome].
	Home identity.Home
	// HidesMounts is set if --data-dir is in a folder that is bound into a container. This process then cannot see a volume
	// that the host mounts there later.
	HidesMounts bool

	// IsExchanging is set if a conversion or a revert has been decided, and its files are not in place yet.
	IsExchanging bool
	// IsConverting is set if the directory is etcd's, or is on its way back to etcd.
	IsConverting bool
	// IsMoving is set if a move into member/ was interrupted. CanNest is set if one can begin.
	IsMoving, CanNest bool

	// Obstacle is a reason against every use of the directory. The fields below may then be incomplete.
	Obstacle error
	// Damage is set if VERSION is unreadable, or if a part of the store is missing.
	Damage error

	// Identity is zero unless VERSION is readable.
	Identity identity.Identity
	// HasStarted is set if the member has stored data here.
	HasStarted bool
	Record     Record
	Origin     File[identity.Origin]
	Peers      File[[]string]
	Seen       File[map[uint64]raftlog.Mark]
	Mark       File[raftlog.Mark]
	// Arrival is Home.Arrival of the home at which these files have last served, or 0 if it is unknown.
	Arrival int64
	// Request is the time at which "members recover" was run.
	Request File[time.Time]
	Log     SeparateLog
}

// SeparateLog describes --wal-dir. Dir is empty if the raft log is in raft/.
type SeparateLog struct {
	Dir string
	// Exists is set if Dir has files of a raft log.
	Exists bool
	// Owner is the ID of their member, or 0 if they were moved there without the file OWNER.
	Owner uint64
	// HasOriginal is set if the log in Dir is an exact copy of one in raft/.
	HasOriginal bool
	// HidesMounts is as in Facts.
	HidesMounts bool
}

// Survey reads the small files of a directory. It takes no lock, and changes nothing.
func Survey(cfg Config) Facts { return survey(cfg, false) }

// SurveyWithHome is like [Survey], but also finds the volumes of the files. It reads the table of mounts, which has
// thousands of lines on a busy node.
func SurveyWithHome(cfg Config) Facts { return survey(cfg, true) }

func survey(cfg Config, needsHome bool) (f Facts) {
	cfg.Logger = nil
	d, err := New(cfg)
	if err != nil {
		return Facts{Obstacle: err}
	}
	f.Path = d.dir
	if needsHome {
		defer d.surveyHome(&f)
	}
	if cfg.DataDir != "" {
		if f.Obstacle = d.outer().surveyLayout(&f); f.Obstacle != nil || f.IsConverting {
			return f
		}
	}
	f.Obstacle = d.surveyStore(&f, cfg.WALDir)
	if f.Obstacle == nil && cfg.DataDir != "" && !d.Exists(d.dir) {
		_, f.Obstacle = d.outer().inspect() // Too many unrelated files suggest a wrong flag.
	}
	return f
}

// surveyLayout looks at --data-dir, which d must stand for.
func (d *Dir) surveyLayout(f *Facts) error {
	_, err := d.list("")
	inner, innerErr := d.list(FolderName)
	if err := cmp.Or(err, innerErr); err != nil {
		return d.errUnreadable(err)
	}
	f.IsExchanging = slices.Contains(inner, ConvertedName) || slices.Contains(inner, RevertedName)
	f.IsConverting = slices.Contains(inner, RevertingName) || HoldsEtcd(d.fs, d.dir)
	f.IsMoving = slices.Contains(inner, movingName)
	f.CanNest = d.shouldNest()
	request := fileOf(d.fs.Stat(d.Path(RequestName)))
	if request.IsPresent {
		f.Request = fileOf(request.Value.ModTime(), nil)
	}
	return cmp.Or(request.Err, CheckOneStore(d.fs, d.dir))
}

func (d *Dir) surveyStore(f *Facts, walFlag string) error {
	names, err := d.list("")
	if err != nil {
		return d.errUnreadable(err)
	}
	if f.Record, err = d.ReadRecord(); err != nil {
		return err
	}
	if d.version, err = d.readVersion(); err == nil {
		f.Identity = d.version.identity
	}
	f.HasStarted = slices.Contains(names, startedName)
	f.Origin.Value, f.Origin.IsPresent, f.Origin.Err = d.ReadOrigin()
	f.Peers = fileOf(d.Peers())
	f.Seen = fileOf(d.ReadSeen())
	f.Mark = fileOf(raftlog.ReadMark(d.fs, d.Path(markName)))
	f.Arrival = d.readArrival()
	if err := d.chooseLogDir(walFlag); err != nil {
		return err
	}
	if f.Log, err = d.separateLog(); err != nil {
		return err
	}
	// In the middle of a repair, any part of the old files may be left.
	if _, err = d.inspect(); engine.IsDamage(err) || (f.Record.Verdict != nil && !slices.Contains(names, versionName)) {
		f.Damage, err = err, nil
	}
	return cmp.Or(d.checkLinks(), err)
}

func (d *Dir) errUnreadable(err error) error {
	return fmt.Errorf("cannot read data directory %s: %w", d.dir, err)
}

// HasIdentity reports whether VERSION is readable.
func (f *Facts) HasIdentity() bool { return f.Identity.MemberID != 0 }

// IsUsed reports whether the directory belongs to a member, even a damaged one or one of etcd.
func (f *Facts) IsUsed() bool {
	return f.IsExchanging || f.IsConverting || f.IsMoving || f.HasIdentity() || f.Damage != nil || f.Verdict() != nil
}

// IsOwnID reports whether the directory's member has, or once had, the given ID.
func (f *Facts) IsOwnID(id uint64) bool {
	return id != 0 && (id == f.Identity.MemberID || slices.Contains(f.Record.FormerIDs, id) || (f.IsReplacing() && id == f.Record.Verdict.OldID))
}

// IsReplacing reports whether the cluster may have given up the ID under which these files were written.
func (f *Facts) IsReplacing() bool {
	return f.Record.Verdict != nil && f.Record.NewID != 0 && f.Record.NewID != f.Identity.MemberID
}

// CanContinueAlone reports whether the files may be the store that an operator wants to force on a cluster.
func (f *Facts) CanContinueAlone() bool {
	v := f.Verdict()
	return f.HasStarted && (v == nil || (v.Harm != Salvaging && (v.Harm != Emptied || v.HasStrayWrites)))
}

// Stamp identifies the files as they are now.
func (f *Facts) Stamp() *Stamp { return &Stamp{MemberID: f.Identity.MemberID, Mark: f.Mark.Value} }

// Verdict returns the stored verdict, or nil if there is none, or if it is about files that have since been replaced.
func (f *Facts) Verdict() *Verdict {
	v := f.Record.Verdict
	isReplaced := false
	switch {
	case v == nil, f.Record.NewID != 0:
		isReplaced = !f.IsReplacing()
	case v.Harm == Salvaging:
		isReplaced = f.HasStarted && f.Mark.IsPresent && v.Files != nil && *v.Files != *f.Stamp()
	case v.Harm == Damaged, f.Record.Floor != nil:
	case !f.HasIdentity():
		isReplaced = v.Harm == Diverged && f.Damage == nil
	case v.Files == nil: // An older release has stored it.
		isReplaced = v.Harm == Emptied && f.Identity.Joined && f.Identity.MemberID != v.OldID
	case v.Files.MemberID != f.Identity.MemberID:
		isReplaced = true
	default:
		isReplaced = (f.Mark.IsPresent || !f.HasStarted) && v.Files.Mark != f.Mark.Value
	}
	if isReplaced {
		return nil
	}
	return v
}

// Fingerprint returns a text that changes whenever a file of the store does.
func Fingerprint(cfg Config) string {
	d, err := New(cfg)
	if err != nil {
		return ""
	}
	var b strings.Builder
	for _, dir := range []string{d.dir, d.StateDir(), d.LogDir(), d.Path(LogFilesName), cfg.WALDir} {
		if dir == "" {
			continue
		}
		names, _ := d.fs.List(dir) // Survey reports errors.
		fmt.Fprintln(&b, dir)
		for _, name := range slices.Sorted(slices.Values(names)) {
			if info, err := d.fs.Stat(d.fs.PathJoin(dir, name)); err == nil && !info.IsDir() && !hasRole(name, keeper|transient) {
				fmt.Fprintln(&b, name, info.Size(), info.ModTime().UnixNano())
			}
		}
	}
	return b.String()
}

// DropRequest durably deletes the file RECOVER.
func (d *Dir) DropRequest() error {
	return engine.RemoveFile(d.fs, d.outer().Path(RequestName))
}
