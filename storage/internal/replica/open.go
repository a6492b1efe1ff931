package replica

import (
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/statedb"
	"github.com/pebbledash/pebbledash/storage/keyspace"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Config configures [Open].
type Config struct {
	Routes *route.Table
	// Line has the callbacks of the revision line. Open adds the groups and their positions.
	Line revline.Config
}

// Open opens every group's state and log, and bootstraps the groups that are new. It starts no goroutine, and the Set
// needs no closing.
func Open(env *node.Env, dir *datadir.Dir, state *statedb.State, logs group.Logs, cfg Config) (*Set, error) {
	rs := &Set{env: env, state: state}
	stores := map[mvcc.GroupID]*mvcc.Store{}
	for _, g := range cfg.Routes.Groups() {
		r := &Replica{GroupID: g.ID, Name: g.Name}
		if err := rs.openReplica(r, dir, logs); err != nil {
			return nil, err
		}
		rs.All = append(rs.All, r)
		rs.Groups = rs.Groups.With(g.ID)
		stores[g.ID] = r.Store
	}
	rs.Core = rs.All[0]
	// Once core has data, record this fact in a file outside the database. If the database is later wiped, the file
	// shows that this member has lost its data and is not new.
	if rs.Core.Store.Applied().Index > 0 {
		if err := dir.MarkStarted(); err != nil {
			return nil, err
		}
	}
	rs.Space = keyspace.New(cfg.Routes, stores)
	for _, r := range rs.All {
		closed, err := r.Store.Closed()
		if err != nil {
			return nil, err
		}
		cfg.Line.Groups = append(cfg.Line.Groups, r.GroupID)
		cfg.Line.Applied = append(cfg.Line.Applied, r.Store.Applied())
		cfg.Line.Closed = max(cfg.Line.Closed, closed)
	}
	rs.Line = revline.New(cfg.Line)
	return rs, nil
}

// OpenGroups gives each replica its raft group, but does not start it. This is a step of its own, because the groups call
// the parts that are built on the Set. configure gets the index of the replica in Set.All.
func (rs *Set) OpenGroups(configure func(i int) group.Config) error {
	for i, r := range rs.All {
		var err error
		if r.Group, err = group.Open(configure(i)); err != nil {
			return err
		}
	}
	return nil
}

func (rs *Set) openReplica(r *Replica, dir *datadir.Dir, logs group.Logs) (err error) {
	if r.Store, err = mvcc.Open(rs.state.DB(), r.GroupID); err != nil {
		return err
	}
	if r.Log, err = group.OpenLog(logs, r.GroupID); err != nil {
		return err
	}
	if r.GroupID == mvcc.CoreGroup {
		if err := dir.CheckNotLost(r.Store.Applied(), r.Log.Bootstrapped()); err != nil {
			return err
		}
		if rs.Origin, err = rs.loadOrigin(r, dir); err != nil {
			return err
		}
	}
	if err := rs.maybeBootstrap(r); err != nil {
		return err
	}
	r.Store.DeferCompactions()
	return nil
}

// maybeBootstrap begins the log of a new replica.
func (rs *Set) maybeBootstrap(r *Replica) error {
	if r.Log.Bootstrapped() {
		return nil
	}
	if rs.env.ID.Joined {
		return r.Log.BeginEmpty()
	}
	var voters []uint64
	// Only core stores the members.
	rows := map[uint64][]byte{}
	for _, v := range rs.env.ID.Voters {
		voters = append(voters, v.ID)
		if r.GroupID == mvcc.CoreGroup {
			rows[v.ID] = peerapi.Encode(identity.Info{ID: v.ID, Name: v.Name, PeerURLs: v.PeerURLs})
		}
	}
	return group.Bootstrap(r.Log, r.Store, voters, rows, rs.state.Flush)
}

// loadOrigin reads the file ORIGIN, and writes it if an older release has omitted it.
//
// REQUIRES: this process has not yet bootstrapped core.
func (rs *Set) loadOrigin(core *Replica, dir *datadir.Dir) (identity.Origin, error) {
	origin, found, err := dir.ReadOrigin()
	switch {
	case err != nil:
		return origin, err
	case found:
		return origin, dir.SealOrigin(origin)
	case core.Log.Bootstrapped() || rs.env.ID.Joined:
		return origin, nil
	}
	// An older release restored this member without writing the ORIGIN file, which identifies the restored data. This
	// is the first start after the restore, so the file can be derived from core's state.
	origin = identity.Origin{
		Revision:  max(core.Store.Applied().Revision, mvcc.FirstRevision),
		Compacted: core.Store.DecidedCompaction(),
	}
	return origin, dir.WriteOrigin(origin)
}
