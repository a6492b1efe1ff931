package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/startup"
	"github.com/pebbledash/pebbledash/storage/route"
)

// ErrRepeated means that a directory already belongs to the restore that was asked for, or to a later one.
var ErrRepeated = errors.New("nothing was changed")

// repeatWindow is how long a restore without an ID counts as a repetition of the last one.
const repeatWindow = 24 * time.Hour

// SuccessionConfig configures [BeginSuccession].
type SuccessionConfig struct {
	Dir    datadir.Config
	Claim  identity.Claim
	Client peerapi.Client
	// ID names the restore. It may be empty.
	ID string
	// IsJoining is set if the caller will call Join, and not Restore.
	IsJoining bool
	// Peers holds peer URLs of other members, besides those that the flags and the directory know.
	Peers []string
	Now   time.Time
}

// A Succession moves a stopped member from its cluster to one that is restored on one member. It sets the old files aside,
// and deletes none. After an interruption the member has its old files, or refuses to start until a second Succession has
// finished.
type Succession struct {
	cfg   SuccessionConfig
	dir   *datadir.Dir
	facts datadir.Facts
	// joiner is the verdict with which the member would wait for the restored cluster.
	joiner datadir.Verdict
	// uid and gid get the files that root writes.
	uid, gid int
	// newDirs holds the folders that the lock has created: --data-dir, --wal-dir and their parents.
	newDirs []string
	// Aside is the folder to which the old files have gone, or "".
	Aside string
	// Routes are those of the restored member. HasDroppedAlarms is set if the backup had alarms.
	Routes           *route.Table
	HasDroppedAlarms bool
}

// BeginSuccession locks the directory, and checks that the member may leave its cluster. The caller must close the result.
func BeginSuccession(ctx context.Context, cfg SuccessionConfig) (_ *Succession, err error) {
	s := &Succession{cfg: cfg}
	if err := s.survey(); err != nil {
		return nil, err
	}
	s.findOwner()
	if s.dir, err = datadir.Lock(cfg.Dir); errors.Is(err, datadir.ErrLocked) {
		return nil, fmt.Errorf("%w: stop the member first", err)
	}
	if err != nil {
		return nil, err
	}
	if err = s.survey(); err == nil {
		err = s.check(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Succession) survey() error {
	s.facts = datadir.Survey(s.cfg.Dir)
	switch f := &s.facts; {
	case f.Obstacle != nil:
		return fmt.Errorf("%w; if the flags and the mounts are right, move %s away", f.Obstacle, f.Path)
	case f.IsConverting, f.IsExchanging, f.IsMoving:
		return fmt.Errorf("%s holds files of etcd, or of an unfinished conversion or upgrade: stop the server, and move "+
			"them out of --data-dir, and those in a --wal-dir too", f.Path)
	case f.Log.Exists && f.Log.Owner != 0 && f.HasIdentity() && !f.IsOwnID(f.Log.Owner):
		return fmt.Errorf("--wal-dir=%s holds the raft log of another member, %s: check the flag and the mounts", f.Log.Dir, identity.FormatID(f.Log.Owner))
	}
	return nil
}

func (s *Succession) check(ctx context.Context) error {
	f := &s.facts
	replaced, err := s.dir.EarlierRestores()
	if err != nil {
		return err
	}
	if s.isRepeated(replaced) {
		return fmt.Errorf("%w: %s already belongs to the cluster that was restored at %s, so start the member; to give up that "+
			"cluster too, repeat the commands of all members with a new --id", ErrRepeated, f.Path, time.Unix(0, f.Origin.Value.RestoredAt).UTC().Format(time.RFC3339))
	}
	// An interrupted call has left what the old files knew in the verdict.
	earlier := *cmp.Or(f.Verdict(), &datadir.Verdict{})
	peers := slices.Concat(s.cfg.Peers, earlier.Peers, f.Peers.Value, s.cfg.Claim.OtherURLs(), s.cfg.Claim.JoinURLs)
	peers = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(peers))), func(u string) bool { return slices.Contains(s.cfg.Claim.URLs, u) })
	s.joiner = datadir.Verdict{
		Harm: datadir.Emptied, MayBeNew: true, AwaitsRestore: true, RestoreID: s.cfg.ID, Peers: peers, Files: &datadir.Stamp{},
		ClusterID: cmp.Or(earlier.ClusterID, f.Identity.ClusterID), Cause: "pebbledash restore --join has set this member's data aside",
	}
	if s.cfg.IsJoining && len(peers) == 0 {
		return errors.New("neither the flags nor the data directory name another member: give the restored member's peer URL, as in --peers=https://10.0.0.1:2380")
	}
	err = startup.CheckNoRival(s.cfg.Client.Ask(ctx, peers, false, nil), func(c identity.Cluster) bool { return !s.cfg.IsJoining || !s.joiner.Awaits(c) })
	if err != nil {
		return fmt.Errorf("%w: to give up that cluster, stop all its members first; if it is the restored one, use --join, with the same --id; "+
			"a single member without data repairs itself", err)
	}
	return ctx.Err()
}

// isRepeated reports whether the directory has the result of the same restore, or of a later one. A chart that is rolled back
// asks for one of the restores that were replaced.
func (s *Succession) isRepeated(replaced []string) bool {
	f := &s.facts
	origin := f.Origin.Value
	switch v := f.Verdict(); {
	case !f.HasIdentity(), !origin.IsSuccessor(), v != nil && v.Harm == datadir.Salvaging:
		return false
	case s.cfg.IsJoining && !f.Identity.Joined && f.Arrival == 0:
		return false // The member was restored by mistake, besides another, and has never served.
	case s.cfg.ID != "":
		return s.cfg.ID == origin.RestoreID || slices.Contains(replaced, s.cfg.ID)
	}
	return s.cfg.Now.Sub(time.Unix(0, origin.RestoredAt)) < repeatWindow
}

// setAside moves the old files away. The member cannot start until the caller has replaced the file REPAIR.
func (s *Succession) setAside() (err error) {
	if id := s.facts.Origin.Value.RestoreID; id != "" {
		if err := s.dir.AddEarlierRestore(id); err != nil {
			return err
		}
	}
	v := &datadir.Verdict{
		Harm: datadir.Salvaging, Cause: "pebbledash restore was interrupted", HasStrayWrites: true, Peers: s.joiner.Peers, ClusterID: s.joiner.ClusterID,
	}
	if err := s.dir.WriteRecord(datadir.Record{Verdict: v}); err != nil {
		return err
	}
	if s.facts.Request.IsPresent {
		if err := s.dir.DropRequest(); err != nil {
			return err
		}
	}
	// VERSION moves last. So a repeated call finds the same name, and never adds a half restored state to the old files.
	name := "before-restore"
	if s.facts.HasIdentity() {
		name += "-" + identity.FormatID(s.facts.Identity.MemberID)
	}
	s.Aside, err = s.dir.SetAside(name, v)
	return err
}

// Join sets the old files aside. At its next start the member waits for the restored cluster, and joins it.
func (s *Succession) Join() error {
	if err := s.setAside(); err != nil {
		return err
	}
	return s.dir.WriteRecord(datadir.Record{Verdict: &s.joiner})
}

// Restore makes the member the only one of a new cluster. It sets the old files aside once it has read the whole backup. It
// uses cfg.File or Files, Routes, RaiseAbove, MemoryBytes, Version and Logger.
func (s *Succession) Restore(ctx context.Context, cfg RestoreConfig) (res RestoreResult, err error) {
	claim := &s.cfg.Claim
	urls := claim.Self.PeerURLs
	if len(urls) == 0 {
		urls = claim.URLs
	}
	// New IDs keep the members of all earlier clusters out, although the flags stay.
	alone, err := identity.ParseInitialCluster(identity.FormatPeerURLs(claim.Name, urls), fmt.Sprint(claim.Token, randomID()))
	if err != nil {
		return res, err
	}
	id := identity.Identity{Name: claim.Name, ClusterID: alone.ID, MemberID: alone.Members[0].ID, Routes: cfg.Routes.String(), Voters: alone.Members}

	cfg.FS = cmp.Or(s.cfg.Dir.FS, engine.OSFS())
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.dropsAlarms = true
	// Purges and the member's log know this folder, in case it is left behind.
	scratch := cfg.FS.PathJoin(s.facts.Path, datadir.StrayName, "restoring")
	staged, err := datadir.New(datadir.Config{Dir: scratch, FS: cfg.FS})
	if err != nil {
		return res, err
	}
	if err := cfg.FS.RemoveAll(scratch); err != nil {
		return res, err
	}
	switch res, err = restoreUnnamed(ctx, cfg, staged); {
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		err = fmt.Errorf("%w; the disk needs room for the restored data beside the old, which is unchanged: enlarge it, or move %s "+
			"to another disk, and run the command again", err, s.facts.Path)
	case err == nil:
		err = s.setAside()
	}
	if err == nil {
		err = s.dir.TakeState(staged)
	}
	if err := errors.Join(err, cfg.FS.RemoveAll(scratch)); err != nil {
		return res, err
	}
	origin, err := cfg.requestRaise(s.dir, res)
	if err != nil {
		return res, err
	}
	origin.RestoredAt = s.cfg.Now.UnixNano()
	origin.RestoreID = s.cfg.ID
	// The first start asks the former peers once more.
	if err := s.dir.RememberPeers(s.joiner.Peers); err != nil {
		return res, err
	}
	if err := s.dir.Initialize(id, identity.Cluster{Origin: origin}, cfg.Version); err != nil {
		return res, err
	}
	s.Routes = cfg.Routes
	s.HasDroppedAlarms = res.hasDroppedAlarms
	res.ClusterID = id.ClusterID
	res.MemberID = id.MemberID
	return res, s.dir.WriteRecord(datadir.Record{})
}

// findOwner notes the user as which the member runs: the owner of --data-dir, or of the folder in which that will be made.
// If root owns those, and the data is lost, the owner of --wal-dir counts.
func (s *Succession) findOwner() {
	if s.cfg.Dir.FS != nil || os.Geteuid() != 0 {
		return
	}
	if s.uid, s.gid = datadir.OwnerOf(os.Stat(s.noteMissing(s.cfg.Dir.DataDir))); s.uid == 0 {
		s.uid, s.gid = datadir.OwnerOf(os.Stat(s.facts.Path))
	}
	if walDir := s.facts.Log.Dir; walDir != "" {
		s.noteMissing(walDir)
		if s.uid == 0 && !s.facts.HasIdentity() {
			s.uid, s.gid = datadir.OwnerOf(os.Stat(walDir))
		}
	}
}

// noteMissing adds dir and its parents to s.newDirs, as far as they are missing. It returns the first that exists.
func (s *Succession) noteMissing(dir string) string {
	dir, _ = filepath.Abs(dir)
	for _, err := os.Stat(dir); errors.Is(err, os.ErrNotExist) && dir != filepath.Dir(dir); _, err = os.Stat(dir) {
		s.newDirs = append(s.newDirs, dir)
		dir = filepath.Dir(dir)
	}
	return dir
}

// Close unlocks the directory, and gives the files that root has written to the member's user.
func (s *Succession) Close() error {
	walDir := s.dir.SeparateLogDir()
	if err := s.dir.Close(); err != nil || s.uid == 0 {
		return err
	}
	isOwn := func(name string) bool {
		top, _, _ := strings.Cut(name, "/")
		return name == "." || (slices.Contains(datadir.OwnNames(), top) && filepath.Base(name) != datadir.LostAndFound)
	}
	selections := map[string]func(name string) bool{}
	for _, dir := range s.newDirs {
		selections[dir] = func(name string) bool { return name == "." }
	}
	selections[s.cfg.Dir.DataDir] = isOwn
	if walDir != "" {
		selections[walDir] = isOwn
	}
	// member/ and its folders may be links to other disks. A link counts only if it leads to a folder of the member's user.
	for _, sub := range append(datadir.OwnNames(), "") {
		dir := filepath.Join(s.facts.Path, sub)
		_, linkErr := os.Readlink(dir)
		if owner, _ := datadir.OwnerOf(os.Stat(dir + "/.")); linkErr != nil || owner != s.uid {
			continue
		}
		selections[dir] = isOwn
		if sub == "" || sub == datadir.StateName || sub == datadir.StrayName {
			selections[dir] = func(name string) bool { return !strings.Contains(name, datadir.LostAndFound) }
		}
	}
	for dir, isSelected := range selections {
		if err := datadir.ChownTree(dir, s.uid, s.gid, isSelected); err != nil {
			return fmt.Errorf("cannot give %s to the user %d: %w", dir, s.uid, err)
		}
	}
	return nil
}
