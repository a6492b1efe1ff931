package migrate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A restored source may keep its cluster ID, and pass the destination's revision again before the migration sees it. A
// proxy even keeps the watch open meanwhile. So the migration remembers its last changes, the witnesses, and reads them
// back from the source: when it resumes, at each poll, after each pause of the watch, and before it copies users. If the
// source has compacted them, findGap compares all keys with a snapshot.

const (
	// maxWitnesses is the number of revisions that are read back at a resumption. After a restore the source has other
	// changes at the last of them, or else has repeated them all.
	maxWitnesses = 16
	// fewWitnesses is the number for the checks that are frequent.
	fewWitnesses = 4
	// maxWitnessBytes is the size of the largest value that is read back.
	maxWitnessBytes = 32 << 10
	// minRestoreTime is the least time that a watch is silent while its source is restored.
	minRestoreTime = 500 * time.Millisecond
	// maxPauses limits the pauses that wait for their checks. At the limit the watch waits too.
	maxPauses = 128
	// minRaise is more revisions than a Pebbledash can have written while the destination was away.
	minRaise = 1 << 40
)

// errRestored means that the source has lost changes that were already copied to the destination.
var errRestored = errors.New("the source cluster was restored or replaced")

// errOtherCluster is the errRestored of a source that has another cluster ID.
var errOtherCluster = fmt.Errorf("%w", errRestored)

func otherClusterError(was, is uint64) error {
	return fmt.Errorf("the source was cluster %s, and is now %s: %w", member.FormatID(was), member.FormatID(is), errOtherCluster)
}

func behindError(source, destination int64) error {
	return fmt.Errorf("the source is at revision %d, behind the destination at %d: %w", source, destination, errRestored)
}

// errOtherSource means that the source's address has come to lead elsewhere. The next attempt finds out where.
const errOtherSource = transientError("the source has gone back, or is another cluster")

// A witness is the last change of a revision.
type witness struct {
	revision int64
	kv       *mvccpb.KeyValue
	// isDeletion is set if the change has deleted its key.
	isDeletion bool
	// hasPut is set if the revision has written any key.
	hasPut bool
}

// witnesses holds the latest witnesses, oldest first. It is safe for concurrent use.
type witnesses struct {
	mu  sync.Mutex
	all []witness
}

func (ws *witnesses) add(revision int64, kv *mvccpb.KeyValue, isDeletion bool) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	w := witness{revision: revision, kv: kv, isDeletion: isDeletion, hasPut: !isDeletion}
	switch n := len(ws.all); {
	case n > 0 && ws.all[n-1].revision == revision:
		w.hasPut = w.hasPut || ws.all[n-1].hasPut
		ws.all = ws.all[:n-1]
	case n == maxWitnesses:
		ws.all = slices.Delete(ws.all, 0, 1)
	}
	ws.all = append(ws.all, w)
}

func (ws *witnesses) last(n int) []witness {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	return slices.Clone(ws.all[max(len(ws.all)-n, 0):])
}

// readBack returns errRestored unless the cluster has had the witness's change.
func (c *cluster) readBack(ctx context.Context, w witness) error {
	// The reads are linearizable, because grpc-proxy answers others from a cache. They are no transaction, because that can
	// raise etcd's alarm NOSPACE.
	hasValue := len(w.kv.Value) <= maxWitnessBytes
	r, err := c.kv.Range(ctx, &pb.RangeRequest{Key: w.kv.Key, Revision: w.revision, KeysOnly: w.isDeletion || !hasValue})
	isSame := len(r.GetKvs()) == 0
	switch {
	case err != nil:
	case !w.isDeletion:
		isSame = slices.ContainsFunc(r.Kvs, func(kv *mvccpb.KeyValue) bool {
			return kv.ModRevision == w.revision && kv.Version == w.kv.Version && kv.CreateRevision == w.kv.CreateRevision &&
				(!hasValue || (kv.Lease == w.kv.Lease && bytes.Equal(kv.Value, w.kv.Value)))
		})
	case isSame && !w.hasPut:
		r, err = c.kv.Range(ctx, &pb.RangeRequest{Key: w.kv.Key, Revision: w.revision - 1, CountOnly: true})
		isSame = r.GetCount() == 1
	}
	if isEtcdError(err, rpctypes.ErrGRPCFutureRev) || (err == nil && !isSame) {
		return fmt.Errorf("the source has other changes up to revision %d than the destination: %w", w.revision, errRestored)
	}
	return err
}

// oneCluster returns an interceptor that refuses the answers of any cluster but the first. Both gRPC and a proxy reconnect
// without telling the caller.
func oneCluster() grpc.UnaryClientInterceptor {
	var first atomic.Uint64
	return func(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, call grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		err := call(ctx, method, req, reply, conn, opts...)
		r, hasHeader := reply.(interface{ GetHeader() *pb.ResponseHeader })
		if err != nil || !hasHeader {
			return err
		}
		if id := r.GetHeader().GetClusterId(); id != 0 && !first.CompareAndSwap(0, id) && first.Load() != id {
			return errOtherSource
		}
		return nil
	}
}

// checkSource returns the source's current header. It fails if the source is another cluster, or contradicts a witness.
// isProven is false if the source has compacted too many of them.
func (m *migration) checkSource(ctx context.Context, all []witness) (head *pb.ResponseHeader, isProven bool, err error) {
	if head, err = m.src.head(ctx); err != nil {
		return nil, false, err
	}
	var hasPut, hasCompacted atomic.Bool
	reads, ctx := errgroup.WithContext(ctx)
	for _, w := range all {
		reads.Go(func() error {
			err := m.src.readBack(ctx, w)
			if isCompacted(err) {
				hasCompacted.Store(true)
				return nil
			}
			if !w.isDeletion {
				hasPut.Store(true)
			}
			return err
		})
	}
	err = reads.Wait()
	return head, err == nil && (hasPut.Load() || (len(all) > 0 && !hasCompacted.Load())), err
}

// checkResumption returns errRestored if the source does not continue the destination's data. If isProven is false, only a
// snapshot can tell. saved is the last revision of a snapshot that is still to be replayed, or 0.
func (m *migration) checkResumption(
	ctx context.Context, dst *migrationpb.StatusResponse, src *pb.StatusResponse, saved int64,
) (isProven bool, err error) {
	last := dst.GetHeader().GetRevision()
	if m.head < last {
		return false, behindError(m.head, last)
	}
	// The destination's own compacted revision tells nothing, because a purge compacts it.
	base := max(dst.Base, dst.GapEnd)
	if max(m.compacted, mvcc.FirstRevision) < base {
		return false, fmt.Errorf("the source had compacted revision %d, and now has not: %w", base, errRestored)
	}
	if last == mvcc.FirstRevision {
		return false, nil
	}
	if last >= m.compacted {
		first := max(last-maxWitnesses+1, dst.CompactRevision, mvcc.FirstRevision+1)
		err := m.eachEvent(ctx, m.dst, &pb.WatchCreateRequest{StartRevision: first}, last, func(e *mvccpb.Event) error {
			if e.Kv.ModRevision <= last {
				m.witnesses.add(e.Kv.ModRevision, e.Kv, e.Type == mvccpb.Event_DELETE)
			}
			return nil
		})
		if err != nil {
			return false, fmt.Errorf("destination: %w", err)
		}
		if _, isProven, err = m.checkSource(ctx, m.witnesses.last(maxWitnesses)); err != nil || isProven {
			return isProven, err
		}
	}
	// A restore that raises the revision would look like a gap. But each of etcd's revisions needs an entry of its log.
	if missed := m.head - max(last, base, saved); missed > minRaise || (!m.src.runsPebbledash && missed > int64(src.RaftIndex)) {
		return false, fmt.Errorf("the source has jumped from revision %d to %d: %w", last, m.head, errRestored)
	}
	hasNewLog, err := m.hasNewLog(ctx, src)
	if hasNewLog {
		err = fmt.Errorf("the source has begun a new log, and has compacted revision %d: %w", last, errRestored)
	}
	return false, err
}

// hasNewLog reports whether the source is an etcd whose log is shorter than it was. That takes a restore.
func (m *migration) hasNewLog(ctx context.Context, st *pb.StatusResponse) (bool, error) {
	known := m.cfg.session.currentMarks().RaftIndex
	if m.src.runsPebbledash || st.RaftIndex >= known {
		return false, nil
	}
	// A member that merely lags has caught up when it answers a read. Behind a proxy, another one may answer.
	head, err := m.src.head(ctx)
	if err == nil {
		st, err = m.src.status(ctx)
	}
	return err == nil && st.GetHeader().GetMemberId() == head.MemberId && st.RaftIndex < known, err
}

// checkPauses releases the responses that the spool holds, once the source has confirmed the changes before each. It returns
// when ctx ends, or the source contradicts them.
func (m *migration) checkPauses(ctx context.Context, pauses <-chan []witness) {
	for {
		var before []witness
		select {
		case before = <-pauses:
		case <-ctx.Done():
			return
		}
		// The first response follows the destination's changes, or a snapshot's.
		if len(before) == 0 {
			select {
			case <-m.begun:
			case <-ctx.Done():
				return
			}
			before = m.witnesses.last(fewWitnesses)
		}
		_, _, err := m.checkSource(ctx, before)
		for err != nil && !isContradiction(err) && clock.Sleep(ctx, m.cfg.Clock, retryInterval) == nil {
			_, _, err = m.checkSource(ctx, before)
		}
		if err != nil {
			m.spool.end(err, false)
			return
		}
		m.spool.release()
	}
}

// isContradiction reports whether err means that the source does not continue the destination's data.
func isContradiction(err error) bool {
	return errors.Is(err, errRestored) || errors.Is(err, errOtherSource)
}
