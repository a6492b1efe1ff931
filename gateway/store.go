package gateway

import (
	"context"
	"io"
	"time"

	"github.com/pebbledash/pebbledash/gateway/controlplanes"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/service/migrationsvc"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Store is the part of *member.Member that the gateway uses. All methods may be called concurrently.
type Store interface {
	migrationsvc.SightingStore
	migrationsvc.PurgeStore

	// Do runs a write, and returns when it is applied on this member.
	//
	// If the caller has checked the request against a table of records, such as the users, it passes that table's
	// version. If the table has changed since, Do writes nothing and returns evaluate.ErrRecordsChanged.
	Do(ctx context.Context, op evaluate.Op, checked evaluate.TableVersion) (evaluate.Result, error)
	// NewWriteBatch returns a batch that submits writes without blocking. Call ObserveWrite or ObserveAbandonedWrite
	// for each write that the batch accepts.
	NewWriteBatch() member.WriteBatch
	// ObserveWrite updates the metrics when a batched write has finished.
	ObserveWrite(p *group.Proposal)
	// ObserveAbandonedWrite updates the metrics when the caller stops waiting for a batched write.
	ObserveAbandonedWrite()

	// CanReadLocally reports whether this member can serve a linearizable read without contacting other members.
	CanReadLocally() bool
	// Read answers a *evaluate.Range or a read-only *evaluate.Txn. It returns group.ErrTimeout if a linearizable read
	// has to wait too long.
	Read(ctx context.Context, op evaluate.Op, serializable bool, checked evaluate.TableVersion) (evaluate.Result, error)
	// RangeStream is like Read, but passes the keys to w, in order, instead of returning them.
	RangeStream(ctx context.Context, r *evaluate.Range, serializable bool, checked evaluate.TableVersion,
		w *evaluate.Walk) (evaluate.Result, error)
	// Alive checks that the store responds. It reads the given key from the local state, without contacting other
	// members.
	Alive(key []byte) error
	// ReadIndex waits until everything that was acknowledged before the call
	// has been applied here.
	ReadIndex(ctx context.Context) (revision int64, err error)

	// RequestProgress asks the other members to send progress notifications on their watches of a resource. The key is
	// the resource's root key, such as /registry/pods. RequestProgress does not block.
	RequestProgress(key []byte, revision int64)

	// Revision returns the current revision, as reported to clients.
	Revision() int64
	// Compacted returns the revision of the last compaction, or 0.
	Compacted() int64
	// AwaitCompacted waits until Compacted returns at least the given revision.
	AwaitCompacted(ctx context.Context, revision int64) error

	// LeaseRenewBatch renews the first leases of ids, at least one. The TTL of a lease that does not exist is 0.
	LeaseRenewBatch(ctx context.Context, ids []int64) (ttls []int64, err error)
	LeaseTimeToLive(ctx context.Context, id int64, keys bool) (member.LeaseInfo, error)
	Leases(ctx context.Context) ([]int64, error)
	// LeaseKeys returns the keys of a lease. It reads this member's applied state.
	LeaseKeys(id int64) ([][]byte, error)

	Status() member.Status
	// Leader, Term and IsLearner return fields of the Status. They are called for every request, so they must not
	// take a lock.
	Leader() uint64
	Term() uint64
	IsLearner() bool
	// LeaderSilence returns the time since the member last heard a leader.
	LeaderSilence() time.Duration
	// LimitMemory makes the writes that other members forward take their memory from claims.
	LimitMemory(newClaim func(context.Context) member.MemoryClaim)
	// Checks returns the store's readiness checks.
	Checks() []member.Check
	auth.Members
	HashKV(ctx context.Context, rev int64) (member.HashResult, error)
	Hash(ctx context.Context) (hash uint32, revision int64, err error)
	// Members returns this member's view of the membership.
	Members() []member.Info
	// LinearizableMembers is like Members, but linearizable. Like LinearizableRecords, LeaseTimeToLive and Leases, it returns
	// only when Server.RecordsChanged has been called for all changes that were acknowledged before.
	LinearizableMembers(ctx context.Context) ([]member.Info, error)
	// These four methods change the membership, and return the resulting list of members.
	MemberAdd(ctx context.Context, peerURLs []string, learner bool) (added member.Info, members []member.Info, err error)
	MemberRemove(ctx context.Context, id uint64) ([]member.Info, error)
	MemberUpdate(ctx context.Context, id uint64, peerURLs []string) ([]member.Info, error)
	MemberPromote(ctx context.Context, id uint64) ([]member.Info, error)
	// Records returns a table and its version from this member's applied state.
	Records(table string) (version int64, rows map[string][]byte, err error)
	// LinearizableRecords is like Records, but linearizable.
	LinearizableRecords(ctx context.Context, table string) (version int64, rows map[string][]byte, err error)
	// AwaitRecords waits until Records is as recent as LinearizableRecords would be, and returns the version to expect.
	AwaitRecords(ctx context.Context, table string) (version int64, err error)
	// RecordChanges returns a table's version and the writes since an earlier one, or false if those are unknown.
	RecordChanges(table string, since int64) (version int64, writes []mvcc.RecordWrite, ok bool)
	// WriteRecords changes a table and returns its new version. If the given version is out of date, it returns
	// evaluate.ErrRecordsChanged.
	WriteRecords(ctx context.Context, table string, version int64, writes []mvcc.RecordWrite) (now int64, err error)
	// Bytes returns the size of all key versions that compaction has not freed.
	Bytes() int64
	// GroupBytes is like Bytes, for one group.
	GroupBytes(group mvcc.GroupID) int64
	// Snapshot writes a snapshot file in etcd's format. It calls begin(size) to get the writer. If a quorum is
	// reachable, the file includes every write acknowledged before Snapshot was called.
	Snapshot(ctx context.Context, begin func(size int64) io.Writer) error
	// Checkpoint pins the state's files for a backup. If a quorum is reachable, the checkpoint includes every write
	// acknowledged before the call.
	Checkpoint(ctx context.Context) (*member.Checkpoint, error)
	// WriteChanges writes all changes after mark.Revision to w. If some changes have been compacted, it fails unless
	// allowGap is set. With allowGap, it writes the versions that remain.
	WriteChanges(ctx context.Context, mark backup.Mark, allowGap bool, w io.Writer) error
	// CheckMark checks that the given mark identifies a revision of this cluster. A restore can invalidate a mark.
	CheckMark(ctx context.Context, mark backup.Mark) error
	// Versions reads the versions of keys, including compacted versions that the history still holds.
	Versions(ctx context.Context, r *member.VersionsRequest, begin func(*member.VersionsHead) error, emit func(*member.PastVersion) error) error
	// Compare checks whether all members have the same data.
	Compare(ctx context.Context) (member.Comparison, error)
	// MoveLeader transfers this member's leadership to another voter.
	MoveLeader(ctx context.Context, to uint64) error
	// CompactWait waits until the compaction at rev has finished deleting old versions.
	CompactWait(ctx context.Context, rev int64) error
	// Defragment waits until all compacted versions are durably deleted.
	Defragment(ctx context.Context) error
}

// PlaneQuotas is the part of *controlplanes.Meter that the gateway uses.
type PlaneQuotas interface {
	Admits(op evaluate.Op, bytes int64) bool
	CountRefusal(op evaluate.Op, bytes int64)
	Reserve(op evaluate.Op, valueOf controlplanes.ValueFunc) (controlplanes.Reservation, error)
	Reload(records controlplanes.RecordsFunc) error
	Quotas() []*historypb.Quota
}
