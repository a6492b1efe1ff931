package migrate

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/pkg/flock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/member"
)

// The names that a mirror adds to --data-dir. They are part of the file format, and should not be changed.
const (
	// notesName marks the directory as a mirror's. It holds mirrorNotes as JSON, or nothing.
	notesName = "MIRROR"
	// earlierName holds the copies that were set aside. Each is a data directory.
	earlierName = "earlier"
	// earlierLayout is the layout of the time that names each of them.
	earlierLayout = "20060102T150405Z"
	// incomingName is the work directory of the migration.
	incomingName = "incoming"
)

// mirrorNotes holds the state that a mirror keeps outside its store.
type mirrorNotes struct {
	// Given holds the URLs with which the mirror was started.
	Given []string `json:"from,omitempty"`
	// Members holds the client URLs that the source's members have advertised.
	Members   []string `json:"members,omitempty"`
	NeedsCert bool     `json:"needsCert,omitempty"`
	// Admitted says whose certificates the mirror has admitted.
	Admitted Admitted `json:"admitted,omitempty"`
	// IgnoresCertNames is set if the source takes no certificate's name for a login, or if that is no longer known.
	IgnoresCertNames bool `json:"ignoresCertNames,omitempty"`
	// Former holds the URLs of the source from before a change of Given, until a new one has continued the copy.
	Former []string `json:"former,omitempty"`
	// HasPassword is set once the mirror was given a password for its source.
	HasPassword bool `json:"hasPassword,omitempty"`
	// InStepAt and SourceRevision may be a minute old.
	InStepAt       time.Time   `json:"inStepAt,omitzero"`
	SourceRevision int64       `json:"sourceRevision,omitempty"`
	Marks          sourceMarks `json:"marks,omitzero"`
	// Comparison is the last one.
	Comparison comparison `json:"comparison,omitzero"`

	// StopReason says why the source does not continue the copy, although it has the same cluster ID.
	StopReason string `json:"stopReason,omitempty"`
	// EndReason says why the copy no longer follows.
	EndReason string `json:"endReason,omitempty"`
	// MoveTo is the folder in earlier/ to which the next start must move the copy.
	MoveTo string `json:"moveTo,omitempty"`
	// IsEarlier is set in a copy that was moved there.
	IsEarlier bool `json:"earlier,omitempty"`

	// PromoteTo is the revision to which the next start must promote the mirror.
	PromoteTo  int64 `json:"promoteTo,omitempty"`
	IsPromoted bool  `json:"promoted,omitempty"`
}

// hasURLs reports whether the mirror was last started with these URLs.
func (n mirrorNotes) hasURLs(urls []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(urls)), n.Given)
}

// recordPromotion notes an earlier promotion. If what the source has admitted is forgotten too, the narrowest rules hold.
func (n *mirrorNotes) recordPromotion(a *Admission) {
	n.IsPromoted = true
	if n.Admitted != "" {
		return
	}
	n.IgnoresCertNames = true
	n.Admitted = AdmittedNamed
	if a.LimitsClients {
		n.Admitted = AdmittedOwn
	}
}

// DirInfo holds the facts on which the defaults of a mirror's flags depend.
type DirInfo struct {
	// IsEarlier is set for a copy that was set aside.
	IsEarlier  bool
	IsPromoted bool
	// NeedsCert is set if the mirror has asked its clients for certificates when it last ran.
	NeedsCert bool
	Admitted  Admitted
	// HasPassword is set if the mirror was ever given a password for its source.
	HasPassword bool
	// HasData is set if the directory has a member's files.
	HasData bool
	// HasPeers is set if that member has had others beside it. So it was promoted, even if the notes are lost.
	HasPeers bool
}

// ReadDirInfo describes a mirror's data directory, which may be missing. It changes nothing.
func ReadDirInfo(dataDir string) (DirInfo, error) {
	notes, err := readNotes(dataDir)
	if errors.Is(err, fs.ErrNotExist) {
		err = checkUnused(dataDir)
	}
	hasData, obstacle := member.HoldsMember(dataDir) // The member's start reports the obstacle.
	return DirInfo{
		IsEarlier: notes.IsEarlier, IsPromoted: notes.IsPromoted, NeedsCert: notes.NeedsCert, Admitted: notes.Admitted, HasPassword: notes.HasPassword,
		HasData: hasData || obstacle != nil, HasPeers: member.HasPeers(dataDir),
	}, err
}

func readNotes(dataDir string) (notes mirrorNotes, err error) {
	path := filepath.Join(dataDir, notesName)
	text, err := os.ReadFile(path)
	if text = bytes.TrimSpace(bytes.TrimPrefix(text, []byte("\ufeff"))); err != nil || len(text) == 0 {
		return notes, err
	}
	if err := json.Unmarshal(text, &notes); err != nil {
		return notes, fmt.Errorf("%s is damaged: %w; empty the file, but do not delete it", path, err)
	}
	if notes.MoveTo != "" && !filepath.IsLocal(notes.MoveTo) {
		return notes, fmt.Errorf("%s is damaged: %q is no folder's name; empty the file, but do not delete it", path, notes.MoveTo)
	}
	return notes, nil
}

func writeNotes(dataDir string, notes mirrorNotes) error {
	text, err := json.MarshalIndent(notes, "", "\t")
	if err != nil {
		return err
	}
	return engine.ReplacePrivateFile(filepath.Join(dataDir, notesName), append(text, '\n'))
}

// checkUnused returns an error if a directory that is no mirror's holds files of etcd or of a member.
func checkUnused(dataDir string) error {
	entries, err := os.ReadDir(dataDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	isMember, err := member.HoldsMember(dataDir)
	isStores := func(e fs.DirEntry) bool {
		return slices.Contains([]string{member.FolderName, etcddir.WALName, "snap", "db"}, e.Name()) || filepath.Ext(e.Name()) == ".wal"
	}
	if isMember || slices.ContainsFunc(entries, isStores) {
		return fmt.Errorf("%s holds files of etcd, or of a member that is no mirror; give the mirror a directory of its own", dataDir)
	}
	return err
}

// A mirrorDir is the locked data directory of a mirror.
type mirrorDir struct {
	path string
	lock *flock.Lock

	// mu guards saved and the file that holds it. No other lock is taken while it is held.
	mu    sync.Mutex
	saved mirrorNotes
}

func openMirrorDir(cfg MirrorConfig) (*mirrorDir, error) {
	path := cfg.DataDir
	if _, err := ReadDirInfo(path); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Join(path, incomingName), 0o700); err != nil {
		return nil, err
	}
	// Where a directory cannot be locked, the member's own lock still keeps a second process out.
	lock, err := flock.Open(path, os.O_RDONLY, flock.Exclusive)
	if errors.Is(err, flock.ErrLocked) {
		return nil, fmt.Errorf("another mirror runs in %s", path)
	}
	if err != nil {
		return nil, err
	}
	d := &mirrorDir{path: path, lock: lock}
	if err := d.load(cfg); err != nil {
		return nil, errors.Join(err, d.close())
	}
	return d, nil
}

// load reads or creates the notes, and sets the copy aside if they say so.
func (d *mirrorDir) load(cfg MirrorConfig) (err error) {
	d.saved, err = readNotes(d.path)
	isNew := errors.Is(err, fs.ErrNotExist)
	if err != nil && !isNew {
		return err
	}
	if !d.saved.IsPromoted && member.HoldsEtcd(d.path) {
		return fmt.Errorf("%s holds files of etcd; give the mirror a directory of its own", d.path)
	}
	if d.saved.MoveTo != "" {
		to := d.earlierPath(d.saved.MoveTo)
		if err := d.setAside(to); err != nil {
			return fmt.Errorf("cannot move the copy of the former source to %s: %w", to, err)
		}
		cfg.Logger.Warn("beginning a new copy; the earlier one keeps its history until you delete it", "earlier_copy", to)
	}
	if cfg.IsPromoted && !d.saved.IsPromoted {
		if err := d.update(func(n *mirrorNotes) { n.recordPromotion(&cfg.Admission) }); err != nil {
			return err
		}
	}
	hasNewSource := len(cfg.From.URLs) > 0 && !d.saved.hasURLs(cfg.From.URLs)
	hasPassword := d.saved.HasPassword || cfg.From.User != ""
	if !isNew && !hasNewSource && d.saved.NeedsCert == cfg.NeedsCert && d.saved.HasPassword == hasPassword {
		return nil // The disk may be full.
	}
	return d.update(func(n *mirrorNotes) {
		n.NeedsCert = cfg.NeedsCert
		n.HasPassword = hasPassword
		if hasNewSource {
			// The operator's choice counts. The former members would lead back to the former source.
			n.Former = slices.Compact(slices.Sorted(slices.Values(slices.Concat(n.Former, n.Given, n.Members))))
			n.Given = slices.Sorted(slices.Values(cfg.From.URLs))
			n.Members = nil
		}
	})
}

// setAside moves the member's files to a new data directory, and leaves an empty mirror. It may be repeated after a crash.
func (d *mirrorDir) setAside(to string) error {
	earlier := d.saved
	earlier.MoveTo = ""
	earlier.IsEarlier = true
	if err := moveCopy(engine.OSFS(), d.path, to, func() error { return writeNotes(to, earlier) }); err != nil {
		return err
	}
	if err := d.clearWorkDir(""); err != nil {
		return err
	}
	return d.update(func(n *mirrorNotes) {
		if n.StopReason == "" {
			n.Members = nil // They might lead back to a source that another cluster has replaced.
		}
		*n = mirrorNotes{Given: n.Given, Members: n.Members, NeedsCert: n.NeedsCert, Admitted: n.Admitted, HasPassword: n.HasPassword}
	})
}

// moveCopy durably moves the member's files from a data directory to a new one below it, which mark first marks as a mirror's.
func moveCopy(files engine.FS, from, to string, mark func() error) error {
	if err := files.MkdirAll(to, 0o700); err != nil {
		return err
	}
	if err := mark(); err != nil {
		return err
	}
	// The new directory must be durable before it holds the only copy.
	for _, dir := range []string{filepath.Dir(to), from} {
		if err := engine.SyncDir(files, dir); err != nil {
			return err
		}
	}
	err := files.Rename(filepath.Join(from, member.FolderName), filepath.Join(to, member.FolderName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := engine.SyncDir(files, to); err != nil {
		return err
	}
	return engine.SyncDir(files, from)
}

func (d *mirrorDir) close() error { return d.lock.Close() }

func (d *mirrorDir) notes() mirrorNotes {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.saved
}

// update changes the notes durably. After an error, [mirrorDir.notes] returns the old ones.
func (d *mirrorDir) update(change func(*mirrorNotes)) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	next := d.saved
	change(&next)
	if err := writeNotes(d.path, next); err != nil {
		return err
	}
	d.saved = next
	return nil
}

func (d *mirrorDir) workDir() string { return filepath.Join(d.path, incomingName) }

// clearWorkDir deletes the snapshots that a migration has left, except the named one.
func (d *mirrorDir) clearWorkDir(except string) error {
	entries, err := os.ReadDir(d.workDir())
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), snapshotPrefix) && e.Name() != except {
			err = errors.Join(err, removeSnapshot(filepath.Join(d.workDir(), e.Name())))
		}
	}
	return err
}

func (d *mirrorDir) earlierPath(name string) string { return filepath.Join(d.path, earlierName, name) }

// newEarlierName returns an unused name for a copy that ends now.
func (d *mirrorDir) newEarlierName(now time.Time) string {
	for copies := d.allCopies(); ; now = now.Add(time.Second) {
		name := now.UTC().Format(earlierLayout)
		if !slices.Contains(copies, d.earlierPath(name)) {
			return name
		}
	}
}

// earlierCopies is like allCopies, without those that were promoted, and so are stores of their own.
func (d *mirrorDir) earlierCopies() []string { return slices.DeleteFunc(d.allCopies(), isPromotedCopy) }

func isPromotedCopy(path string) bool {
	notes, _ := readNotes(path) // Its own start reports the error.
	return notes.IsPromoted || notes.PromoteTo > 0
}

// allCopies returns the paths of the copies that were set aside, oldest first.
func (d *mirrorDir) allCopies() (paths []string) {
	entries, _ := os.ReadDir(filepath.Join(d.path, earlierName)) // The folder may be missing.
	for _, e := range entries {
		paths = append(paths, d.earlierPath(e.Name()))
	}
	return paths
}
