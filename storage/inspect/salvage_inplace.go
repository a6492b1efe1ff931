package inspect

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/bootstrap"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// InPlaceConfig configures [SalvageInPlace].
type InPlaceConfig struct {
	// DataDir and WALDir are the member's flags.
	DataDir, WALDir string
	// ForceNewCluster allows a member with peers to become the only member.
	ForceNewCluster bool
	// Version is the program's version.
	Version string
	// Report is as in SalvageConfig.
	Report func(kind Finding, text string)
}

// SalvageInPlace replaces a stopped member's store with all that can be read from it. The member keeps its IDs, and raises
// the revision when it starts. The result is the salvaged revision, and the folder that has the old files. If the call is
// interrupted, the member refuses to start until a second call has finished the work.
func SalvageInPlace(ctx context.Context, cfg InPlaceConfig) (revision int64, aside string, err error) {
	place := datadir.Config{DataDir: cfg.DataDir, WALDir: cfg.WALDir}
	facts := datadir.Survey(place)
	before := datadir.Fingerprint(place)
	if facts.Verdict() == nil { // Other files have taken the place of an interrupted call's.
		facts.Record.Salvaged = nil
	}
	if err := checkInPlace(&facts, cfg); err != nil {
		return 0, "", err
	}
	// Purges and the member's log know this folder, in case it is left behind.
	scratch := filepath.Join(facts.Path, datadir.StrayName, "salvaging")
	path := filepath.Join(scratch, "snapshot")
	record := facts.Record
	if record.Salvaged == nil {
		id, err := salvageTo(ctx, cfg, facts.Identity, path)
		if err != nil {
			return 0, "", errors.Join(err, os.RemoveAll(scratch))
		}
		record = datadir.Record{Salvaged: &id, Verdict: &datadir.Verdict{Harm: datadir.Salvaging, Cause: "pebbledash salvage --in-place was interrupted"}}
		record.Verdict.Files = facts.Stamp()
	}
	dir, err := datadir.Lock(place)
	if err != nil {
		return 0, "", err
	}
	defer func() { err = errors.Join(err, dir.Close()) }()
	if datadir.Fingerprint(place) != before {
		return 0, "", errors.New("the files have changed meanwhile: stop the member, and try again")
	}
	file, err := snapshot.Open(ctx, path, false)
	if err != nil {
		return 0, "", dir.WithCopies(err)
	}
	if err := dir.WriteRecord(record); err != nil {
		return 0, "", errors.Join(err, file.Close())
	}
	restore := bootstrap.RestoreConfig{File: file, RaiseAbove: mvcc.FirstRevision, Version: cfg.Version, Logger: slog.New(slog.DiscardHandler)}
	res, err := bootstrap.RestoreInPlace(ctx, restore, dir, *record.Salvaged)
	if err != nil {
		return 0, "", fmt.Errorf("%w; run this command again", err) // The file may still be in use.
	}
	if err := errors.Join(dir.WriteRecord(datadir.Record{}), file.Close()); err != nil {
		return 0, "", err
	}
	return res.Revision, filepath.Dir(scratch), os.RemoveAll(scratch)
}

func checkInPlace(f *datadir.Facts, cfg InPlaceConfig) error {
	isAlone := f.Peers.IsPresent && len(f.Peers.Value) == 0
	if info, err := os.Stat(f.Path); err == nil {
		if stat, ok := info.Sys().(*syscall.Stat_t); ok && int(stat.Uid) != os.Geteuid() {
			return fmt.Errorf("%s belongs to user %d, who could not read the new files: run this command as that user", f.Path, stat.Uid)
		}
	}
	switch {
	case f.Obstacle != nil, f.Record.Salvaged != nil:
		return f.Obstacle
	case !f.HasIdentity():
		return fmt.Errorf("%s has no readable file VERSION: check the path, or salvage into a snapshot and restore that", f.Path)
	case f.Log.Exists && f.Log.Owner != f.Identity.MemberID:
		return fmt.Errorf("--wal-dir=%s is not known to hold this member's raft log: check the flag, or salvage into a snapshot", f.Log.Dir)
	case !isAlone && !cfg.ForceNewCluster:
		return errors.New("this member may have peers, which repair it without a loss if they have a quorum; " +
			"if they have lost their data, add --force-new-cluster to make it the only member")
	}
	return nil
}

// salvageTo durably writes the snapshot, and returns the identity of the member as the only one of its cluster.
func salvageTo(ctx context.Context, cfg InPlaceConfig, id identity.Identity, path string) (identity.Identity, error) {
	scratch := filepath.Dir(path)
	if err := os.RemoveAll(scratch); err != nil {
		return id, err
	}
	if err := os.MkdirAll(scratch, datadir.DirMode); err != nil {
		return id, err
	}
	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return id, err
	}
	state := filepath.Join(scratch, datadir.StateName)
	var known []identity.Info
	_, err = Salvage(ctx, SalvageConfig{
		Dir: cfg.DataDir, WALDir: cfg.WALDir, Scratch: state,
		Report: func(kind Finding, text string) {
			if !strings.HasSuffix(text, scratch) {
				cfg.Report(kind, text)
			}
		},
		onMembers: func(members []identity.Info) { known = members },
	}, file)
	if err == nil {
		err = errors.Join(file.Sync(), engine.SyncDir(engine.OSFS(), scratch), engine.SyncDir(engine.OSFS(), filepath.Dir(scratch)))
	}
	if err := errors.Join(err, file.Close(), os.RemoveAll(state)); err != nil {
		return id, err
	}
	for _, v := range id.Voters {
		known = append(known, identity.Info{ID: v.ID, PeerURLs: v.PeerURLs})
	}
	self, found := identity.Find(known, id.MemberID)
	if !found {
		return id, errors.New("the member's peer URLs are lost: salvage into a snapshot, and restore that")
	}
	id.Joined = false
	id.Voters = []identity.InitialMember{{ID: id.MemberID, Name: id.Name, PeerURLs: self.PeerURLs}}
	return id, id.Check()
}
