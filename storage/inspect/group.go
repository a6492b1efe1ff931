package inspect

import (
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// Group describes one group in the directory.
type Group struct {
	ID   mvcc.GroupID
	Name string
	// Applied is the last log entry that was applied to the state.
	Applied mvcc.Applied
	// The revisions in [Compacted, Revision] can be read.
	Revision, Compacted int64
	// Bootstrapped is set if anything was ever written to the group's raft log.
	Bootstrapped bool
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
	if !g.Bootstrapped || g.Last < g.Applied.Index {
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
				return fmt.Errorf("cannot read group %q: %w", g.Name, err)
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
	log, err := d.openLog(g)
	if err != nil {
		return err
	}
	if info.Bootstrapped = log.Bootstrapped(); !info.Bootstrapped {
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
	info.Term = hard.GetTerm()
	info.Vote = hard.GetVote()
	info.Commit = hard.GetCommit()
	return nil
}

// IncompleteGroups checks whether the member stopped halfway through applying a change to several groups. It returns
// the names of the groups that have not applied their part. Replaying their logs might not help, because the change may
// be missing from those logs.
//
// NB: only the latest such change is checked, because core keeps no record of earlier ones.
func (d *Dir) IncompleteGroups() (names []string, err error) {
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
				// Core lags: g has applied a completion, but core has not applied the matching decision.
				names = append(names, groups[0].Name)
			}
		}
		return nil
	})
	return names, err
}
