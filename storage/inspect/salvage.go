package inspect

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strconv"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// SalvageConfig configures [Salvage].
type SalvageConfig struct {
	// Dir is the damaged data directory.
	Dir string
	// WALDir is the member's --wal-dir. It defaults to the one that the directory has recorded.
	WALDir string
	// Scratch is an empty directory with room for a copy of the data. The caller removes it.
	Scratch string
	// FS defaults to the operating system's file system.
	FS engine.FS
	// Report receives each finding. The text may quote keys, and never values.
	Report func(kind Finding, text string)

	// onMembers, if set, gets the member list in the state. The list is empty if it is unreadable.
	onMembers func([]member.Info)
}

// A Finding is a kind of line in the report of Salvage.
type Finding string

// The kinds of findings.
const (
	// FoundDamage names a damaged file. That alone need not mean a loss.
	FoundDamage Finding = "damaged"
	// FoundLoss names something that the snapshot lacks.
	FoundLoss Finding = "lost"
	// FoundDoubt names something that may be missing from the snapshot, or be outdated there.
	FoundDoubt Finding = "uncertain"
	// FoundCopy names older files in the directory, which can be salvaged on their own.
	FoundCopy Finding = "not read"
)

// Salvaged describes the snapshot that Salvage has written.
type Salvaged struct {
	Revision, Keys int64
}

// Salvage writes all that can be read from a data directory to out, in etcd's snapshot format. It includes the writes
// that are only in the raft log.
func Salvage(ctx context.Context, cfg SalvageConfig, out io.Writer) (Salvaged, error) {
	cfg.FS = cmp.Or(cfg.FS, engine.OSFS())
	dir, err := member.OpenForSalvage(member.DataDirConfig{Dir: cfg.Dir, WALDir: cfg.WALDir, FS: cfg.FS})
	if err != nil {
		return Salvaged{}, err
	}
	s := &salvager{cfg: cfg, dir: dir}
	if err := s.checkLog(); err != nil {
		return Salvaged{}, errors.Join(err, dir.Close())
	}
	breaker := engine.NewBreaker(func(err error) error { return fmt.Errorf("cannot copy the data to %s: %w", cfg.Scratch, err) })
	err = breaker.Do(func() (err error) {
		s.db, err = engine.Open(engine.Config{
			Dir: cfg.Scratch, FS: cfg.FS, CacheBytes: 4 * cacheBytes, MemTableBytes: cacheBytes, Logger: slog.New(slog.DiscardHandler), Fatal: breaker.Fatal,
		})
		if err != nil {
			return err
		}
		return errors.Join(s.run(ctx, out), s.db.Close())
	})
	if err := errors.Join(err, dir.Close()); err != nil {
		return Salvaged{}, err
	}
	return s.result, nil
}

// salvager holds the state of one call of Salvage.
type salvager struct {
	cfg SalvageConfig
	dir *member.DataDir
	// db is the copy of the state.
	db     *engine.DB
	stores []*mvcc.Store
	// isEndUncertain is set if the newest writes may be lost.
	isEndUncertain bool
	result         Salvaged
}

func (s *salvager) reportf(kind Finding, format string, args ...any) {
	s.cfg.Report(kind, fmt.Sprintf(format, args...))
}

// checkLog keeps the writes of another store out of the snapshot, and keeps a wrong path from passing for a lost log.
func (s *salvager) checkLog() error {
	switch err := s.dir.CheckOwnLog(); {
	case errors.Is(err, datadir.ErrUnknownLog):
		s.reportf(FoundDoubt, "%v", err)
	case err != nil:
		return fmt.Errorf("%w: set --wal-dir to this member's own log; if that is lost, set it to an empty directory", err)
	}
	return nil
}

func (s *salvager) run(ctx context.Context, out io.Writer) error {
	s.reportRepairs()
	var holes []engine.Range
	rebuild := mvcc.NewRebuild(s.db)
	state := engine.Salvage{
		FS: s.cfg.FS, Dir: s.dir.StateDir(),
		OnDamage: func(err error) { s.reportf(FoundDamage, "%v", err) },
		OnHole:   func(hole engine.Range) { holes = append(holes, hole) },
		OnRow: func(row, value []byte, isLost bool) error {
			isAccounted, err := rebuild.Add(row, value, isLost)
			if !isAccounted {
				holes = append(holes, engine.Range{Lower: bytes.Clone(row), Upper: bytes.Clone(row)})
			}
			return cmp.Or(err, ctx.Err())
		},
	}
	runErr := state.Run()
	groups, newest, err := rebuild.Finish()
	if err := cmp.Or(runErr, err); err != nil {
		return err
	}
	if err := s.replay(ctx, groups); err != nil {
		return err
	}
	s.result.Revision = newest
	for _, store := range s.stores {
		s.result.Revision = max(s.result.Revision, store.Revision(), store.Compacted())
		// A bulk delete ends with an error if it finds other keys than it should.
		for left := store.MissingTombstones(); left > 0; left = store.MissingTombstones() {
			if err := store.FinishDeletes(ctx, mvcc.MaxImportedRevision); store.MissingTombstones() == left {
				return cmp.Or(err, errors.New("a large deletion cannot be finished"))
			} else if err != nil {
				s.reportf(FoundDoubt, "%v", err)
			}
		}
		for _, hole := range holes {
			for _, part := range store.Group().DescribeRows(hole) {
				s.reportf(FoundDoubt, "group %s: %s", s.name(store.Group()), part)
			}
		}
	}
	if s.isEndUncertain {
		s.reportf(FoundDoubt, "the last writes of each group, and all after revision %d", s.result.Revision)
	}
	if err := rebuild.Lost(s.reportLost); err != nil {
		return err
	}
	return s.write(ctx, out)
}

// reportRepairs reports what the files' past says about their worth.
func (s *salvager) reportRepairs() {
	id, _ := s.dir.Identity()
	switch record, err := s.dir.ReadRecord(); {
	case err != nil:
		s.reportf(FoundDoubt, "whether a repair was under way: %v", err)
	case record.Verdict == nil:
	case record.NewID != 0 && record.NewID == id.MemberID:
		s.reportf(FoundDoubt, "all that an unfinished repair had yet to copy; the files from before it may hold more")
	case record.NewID != 0, record.Verdict.Harm == datadir.Salvaging:
		s.reportf(FoundDoubt, "all in the files that an unfinished repair has moved aside")
	case record.Verdict.Harm == datadir.RolledBack, record.Verdict.Harm == datadir.Emptied:
		s.reportf(FoundDoubt, "the writes that this member had before its directory was %s", record.Verdict.Harm)
	}
	copies, err := s.dir.Copies()
	if err != nil {
		s.reportf(FoundDamage, "%v", err)
	}
	for _, c := range copies {
		s.reportf(FoundCopy, "the older files in %s", c.Path)
	}
}

func (s *salvager) reportLost(v mvcc.LostVersion) {
	switch {
	case v.Newest > v.Revision:
		s.reportf(FoundLoss, "%q at revision %d; a newer version is intact", v.Key, v.Revision)
	case v.Newest > 0:
		s.reportf(FoundLoss, "%q at revision %d; the key is back at revision %d", v.Key, v.Revision, v.Newest)
	default:
		s.reportf(FoundLoss, "%q at revision %d; the key is missing", v.Key, v.Revision)
	}
}

// name returns a group's name, or its number if the file VERSION is lost.
func (s *salvager) name(g mvcc.GroupID) string {
	id, _ := s.dir.Identity()
	if routes, err := route.Decode(id.Routes); err == nil {
		if i := slices.IndexFunc(routes.Groups(), func(r route.Group) bool { return r.ID == g }); i >= 0 {
			return routes.Groups()[i].Name
		}
	}
	return strconv.Itoa(int(g))
}

// replay opens the copy's stores, and applies what the raft logs have beyond them.
func (s *salvager) replay(ctx context.Context, groups []mvcc.GroupID) error {
	remains := raftlog.OpenRemains(s.dir.LogConfig(), func(err error) {
		s.isEndUncertain = true
		s.reportf(FoundDamage, "%v", err)
	})
	defer func() { _ = remains.Close() }() // Nothing was written.
	if len(remains.Groups()) == 0 {
		s.isEndUncertain = true // The log is lost, or in the old format.
	}
	var replicas []sequencer.StoredReplica
	var logs []*group.DamagedLog
	for _, g := range slices.Compact(slices.Sorted(slices.Values(append(groups, remains.Groups()...)))) {
		store, err := mvcc.Open(s.db, g)
		if err != nil {
			return err
		}
		log := &group.DamagedLog{Remains: remains}
		s.stores = append(s.stores, store)
		logs = append(logs, log)
		replicas = append(replicas, sequencer.StoredReplica{Log: log, Store: store})
	}
	if restored := s.dir.RestoredRevision(); s.stores[0].Revision() < restored {
		s.reportf(FoundDoubt, "the data up to revision %d, from which this cluster was restored", restored)
	}
	id, _ := s.dir.Identity()
	for _, store := range s.stores {
		if id.Joined && store.Applied().Index == 0 {
			s.reportf(FoundLoss, "group %s: all its keys, which this member has not received", s.name(store.Group()))
		}
	}
	if s.cfg.onMembers != nil {
		members, _, _ := member.StoredMembers(s.stores[0]) // The snapshot does not need them.
		s.cfg.onMembers(members)
	}
	err := sequencer.Replay(ctx, replicas, func(g mvcc.GroupID, err error) { s.reportf(FoundLoss, "group %s: %v", s.name(g), err) })
	for i, log := range logs {
		for _, gap := range log.Gaps {
			s.reportf(FoundLoss, "group %s: the writes of log entries %d to %d", s.name(s.stores[i].Group()), gap[0], gap[1])
		}
	}
	return err
}

func (s *salvager) write(ctx context.Context, out io.Writer) error {
	view, err := mvcc.NewView(ctx, s.stores, s.result.Revision, s.stores[0].Compacted)
	if err != nil {
		return err
	}
	defer view.Close()
	err = view.VersionsByKey(ctx, func(v *mvcc.Version, isNewest bool) error {
		if isNewest && !v.Tombstone {
			s.result.Keys++
		}
		return nil
	})
	if err != nil {
		return err
	}
	if s.result.Keys == 0 {
		return fmt.Errorf("no key can be read from %s: restore a backup", s.cfg.Dir)
	}
	return member.WriteSnapshot(ctx, view, func(int64) io.Writer { return out })
}
