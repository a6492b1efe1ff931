package member

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/keyspace"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/route"
)

// backend holds the member's data. Its fields do not change after Open.
type backend struct {
	*env

	dir    *DataDir
	origin identity.Origin
	routes *route.Table
	logs   logStore
	writer *group.LogWriter
	state  *engine.DB
	// cache is the block cache of the state database.
	cache *engine.Cache
	lists listMeter
	// flushed is signalled after each flush of the state database.
	flushed chan struct{}
	// replicas is sorted by group ID, so core comes first.
	replicas []*replica
	core     *replica
	// groups is the set of the replicas' group IDs.
	groups mvcc.GroupSet
	space  *keyspace.Space
	line   *revline.Line
	// lacksSpace is set if the last raft snapshot was refused because the disk is too full.
	lacksSpace atomic.Bool
}

func (be *backend) openDatabases() error {
	err := be.openLogs()
	if err != nil {
		return err
	}
	// Pebble counts its memtables against the cache's capacity. So make room for two memtables, plus at least
	// CacheBytes/2 for cached blocks.
	be.cache = engine.NewCache(max(be.cfg.CacheBytes, be.cfg.CacheBytes/2+2*int64(be.cfg.MemTableBytes)))
	defer be.cache.Unref()
	be.state, err = engine.Open(engine.Config{
		Dir: be.dir.StateDir(), FS: be.cfg.FS,
		Cache: be.cache, MemTableBytes: be.cfg.MemTableBytes,
		Logger: be.cfg.Logger, Fatal: be.fail, Stalls: &be.metrics.stateStalls, Clock: be.cfg.Clock,
		OnFlush: func() {
			select {
			case be.flushed <- struct{}{}:
			default:
			}
		},
	})
	return err
}

// initialVoters returns the IDs of a new cluster's initial voters, and the encoded Info of each.
func (be *backend) initialVoters() ([]uint64, map[uint64][]byte) {
	var ids []uint64
	rows := map[uint64][]byte{}
	for _, v := range be.id.Voters {
		ids = append(ids, v.ID)
		rows[v.ID] = mustJSON(Info{ID: v.ID, Name: v.Name, PeerURLs: v.PeerURLs})
	}
	return ids, rows
}

// flushState makes the state durable, so that the next start has little to replay. It gives up if the member fails.
func (be *backend) flushState() error {
	switch err := be.err(); {
	case errors.Is(err, ErrRemoved):
		return nil // A removed member never restarts, so it needs no flush.
	case be.state == nil || err != nil:
		return err
	}
	flushed, err := be.state.AsyncFlush()
	if err != nil {
		return fmt.Errorf("member: cannot flush the database to disk: %w", err)
	}
	select {
	case <-flushed:
		return nil
	case <-be.failed:
	}
	return be.err()
}

// stores returns the groups' states, starting with core's.
func (be *backend) stores() []*mvcc.Store {
	stores := make([]*mvcc.Store, len(be.replicas))
	for i, r := range be.replicas {
		stores[i] = r.store
	}
	return stores
}

// maxCompacted returns the revision below which versions may be missing on this member.
func (be *backend) maxCompacted() int64 {
	// Check both the key space and its stores, because they can disagree while a raft snapshot is being installed.
	compacted := be.space.Compacted()
	for _, s := range be.stores() {
		compacted = max(compacted, s.Compacted())
	}
	return compacted
}

// noBulkDeleteAfter returns true if no group has applied a bulk delete after revision rev.
func (be *backend) noBulkDeleteAfter(rev int64) bool {
	return !slices.ContainsFunc(be.stores(), func(s *mvcc.Store) bool { return s.LastBulk() > rev })
}

func (be *backend) bytes() (n int64) {
	for _, r := range be.replicas {
		n += r.store.Bytes()
	}
	return n
}

// leads reports whether this member leads r's group.
func (be *backend) leads(r *replica) bool { return r.Status().Leader == be.id.MemberID }

// hasAllReplicas reports whether this member is a voter or a learner in every group.
func (be *backend) hasAllReplicas() bool {
	return !slices.ContainsFunc(be.replicas, func(r *replica) bool { return !r.Replicas().Has(be.id.MemberID) })
}

// isRestoring reports whether a snapshot is being received or applied.
func (be *backend) isRestoring() bool {
	return slices.ContainsFunc(be.replicas, func(r *replica) bool { return r.incomingSnapshots.Load() > 0 || r.Restoring() > 0 })
}

// loadOrigin sets be.origin.
//
// REQUIRES: this process has not yet bootstrapped core.
func (be *backend) loadOrigin(core *replica) (err error) {
	var found bool
	if be.origin, found, err = be.dir.ReadOrigin(); err != nil || !found && (core.log.Bootstrapped() || be.id.Joined) {
		return err
	}
	if found {
		return be.dir.SealOrigin(be.origin)
	}
	// An older release restored this member without writing the ORIGIN file, which identifies the restored data. This
	// is the first start after the restore, so the file can be derived from core's state.
	be.origin = identity.Origin{Revision: max(core.store.Applied().Revision, mvcc.FirstRevision), Compacted: core.store.DecidedCompaction()}
	return be.dir.WriteOrigin(be.origin)
}
