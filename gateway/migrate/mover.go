package migrate

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/route"
)

const (
	// keysPerTxn is below the default of --max-txn-ops.
	keysPerTxn = 100
	// namesPerPage is large, because etcd counts all the remaining keys for each page.
	namesPerPage = 10_000
	// maxKnownLeases bounds mover.granted.
	maxKnownLeases = 1 << 16
)

// ErrTakenOver means that a later command copies the same resource.
var ErrTakenOver = errors.New("a later \"pebbledash migrate\" or \"pebbledash migrate finish\" has taken over")

// A mover writes one resource to the destination, as an ordinary client. So the keys get new revisions, and quotas and fair queues
// apply.
type mover struct {
	Resource
	m *migration
	// note is the destination's, and noteRevision is its key's revision, or 0.
	note         Move
	noteRevision int64
	// checked is the destination's revision up to which no client has written the resource.
	checked int64
	// watch has the destination's puts of the resource after checked.
	watch pb.Watch_WatchClient
	// pending holds the last change of each key that is not written yet. pendingBytes is their size.
	pending      map[string]*mvccpb.Event
	pendingBytes int
	// granted holds the source's IDs of the leases that the destination is known to have.
	granted map[int64]bool
	// keys counts the source's keys that copyAll has read.
	keys int64
	// unleasedKeys counts those of them that have no lease.
	unleasedKeys int64
}

func newMover(m *migration, r Resource) *mover {
	return &mover{Resource: r, m: m, pending: map[string]*mvccpb.Event{}, granted: map[int64]bool{}}
}

// inspect reads the note. Unless the move is finished, it checks that no client has written the resource at the destination.
func (mv *mover) inspect(ctx context.Context) error {
	m := mv.m
	r, err := m.dst.kv.Range(ctx, &pb.RangeRequest{Key: []byte(notePrefix + mv.Prefix)})
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	// In a merge, the keys and the note up to mergedAt are the main cluster's, and so are out of date.
	mv.note = Move{Name: mv.Name, Prefix: mv.Prefix, Source: m.source.Name, SourceID: m.source.ClusterId, Checked: m.cfg.mergedAt}
	mv.noteRevision = 0
	if len(r.Kvs) > 0 {
		mv.noteRevision = r.Kvs[0].ModRevision
	}
	if mv.noteRevision > m.cfg.mergedAt {
		mv.note, err = decodeMove(r.Kvs[0])
	}
	switch {
	case err != nil:
		return err
	case mv.note.SourceID != m.source.ClusterId:
		return fmt.Errorf("the destination has %s from %s, which is another cluster than %s; to replace it, %s",
			mv.Prefix, mv.note.Source, m.url, startOverAdvice(mv.Prefix))
	case mv.note.FinalRevision > 0:
		return nil
	}
	mv.checked = r.Header.Revision
	r, err = m.dst.kv.Range(ctx, &pb.RangeRequest{
		Key: []byte(mv.Prefix), RangeEnd: route.PathEnd([]byte(mv.Prefix)), Revision: mv.checked,
		MinModRevision: mv.note.Checked + 1, KeysOnly: true, Limit: keysPerTxn + 1,
	})
	if isCompacted(err) {
		return errDestinationChanged
	}
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	for _, kv := range r.Kvs {
		if kv.ModRevision != mv.noteRevision {
			return mv.inUseError(kv.Key)
		}
	}
	return nil
}

// errDestinationChanged calls for a new look at the destination.
const errDestinationChanged = transientError("the destination has changed meanwhile")

func (mv *mover) inUseError(key []byte) error {
	return fmt.Errorf("the destination has keys below %s that a client has written, such as %q, and they are left as they are; "+
		"to replace them by the source's, %s", mv.Prefix, key, startOverAdvice(mv.Prefix))
}

// checkOwner returns ErrTakenOver unless this process may write the resource.
func (mv *mover) checkOwner(ctx context.Context) error {
	r, err := mv.m.dst.kv.Range(ctx, &pb.RangeRequest{Key: []byte(ownerPrefix + mv.Prefix)})
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	if len(r.Kvs) == 0 || string(r.Kvs[0].Value) != mv.m.cfg.session.moverID {
		return fmt.Errorf("%w %s", ErrTakenOver, mv.Prefix)
	}
	return nil
}

// begin takes the move over from any earlier process, and raises the destination's revision.
func (mv *mover) begin(ctx context.Context) (err error) {
	m := mv.m
	if session := m.cfg.session; !session.claimed[mv.Prefix] {
		if _, err := m.dst.kv.Put(ctx, &pb.PutRequest{Key: []byte(ownerPrefix + mv.Prefix), Value: []byte(session.moverID)}); err != nil {
			return fmt.Errorf("destination: %w", err)
		}
		session.claimed[mv.Prefix] = true
		// The earlier process may have written until now.
		if err := mv.inspect(ctx); err != nil {
			return err
		}
		if mv.note.FinalRevision > 0 {
			return errDestinationChanged
		}
	}
	if err := mv.checkOwner(ctx); err != nil {
		return err
	}
	mv.watch, err = m.dst.openWatch(ctx, &pb.WatchCreateRequest{
		Key: []byte(mv.Prefix), RangeEnd: route.PathEnd([]byte(mv.Prefix)), StartRevision: mv.checked + 1,
		Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NODELETE},
	})
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	if err := mv.raise(ctx); err != nil {
		return err
	}
	return mv.flush(ctx)
}

// raise raises the destination's revision above the source's.
func (mv *mover) raise(ctx context.Context) error {
	_, err := mv.m.dst.migration.Raise(ctx, &migrationpb.RaiseRequest{Above: mv.m.head})
	if status.Code(err) == codes.Unimplemented {
		return errOldDestination
	}
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	return nil
}

// copyAll reads the resource at both clusters, and writes the differences.
func (mv *mover) copyAll(ctx context.Context) error {
	from := []byte(mv.Prefix)
	end := route.PathEnd(from)
	// The names cut the resource into short ranges, which are cheap for etcd.
	names := &pb.RangeRequest{Key: from, RangeEnd: end, KeysOnly: true, Limit: namesPerPage}
	err := mv.m.src.eachPage(ctx, names, func(page *pb.RangeResponse) error {
		for chunk := range slices.Chunk(page.Kvs, valuesPerPage) {
			to := keyAfter(chunk[len(chunk)-1].Key)
			if err := mv.copyRange(ctx, from, to); err != nil {
				return err
			}
			from = to
		}
		return nil
	})
	if err == nil {
		err = mv.copyRange(ctx, from, end)
	}
	if err != nil {
		return err
	}
	return mv.flush(ctx)
}

// copyRange queues the differences in a range that has few keys at the source.
func (mv *mover) copyRange(ctx context.Context, from, to []byte) error {
	m := mv.m
	r, err := m.src.kv.Range(ctx, &pb.RangeRequest{Key: from, RangeEnd: to})
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	m.head = max(m.head, r.Header.Revision)
	missing := map[string]*mvccpb.KeyValue{}
	for _, kv := range r.Kvs {
		missing[string(kv.Key)] = kv
		if kv.Lease == 0 {
			mv.unleasedKeys++
		}
	}
	err = m.dst.eachPage(ctx, &pb.RangeRequest{Key: from, RangeEnd: to, Limit: valuesPerPage}, func(page *pb.RangeResponse) (err error) {
		for _, have := range page.Kvs {
			switch want := missing[string(have.Key)]; {
			case want == nil && err == nil:
				err = mv.add(ctx, &mvccpb.Event{Type: mvccpb.Event_DELETE, Kv: &mvccpb.KeyValue{Key: have.Key}})
			case want != nil && have.ModRevision > want.ModRevision && have.Lease == mv.leaseOf(want.Lease) && bytes.Equal(have.Value, want.Value):
				delete(missing, string(have.Key))
			}
		}
		return err
	})
	for _, kv := range r.Kvs {
		if err == nil && missing[string(kv.Key)] != nil {
			err = mv.add(ctx, &mvccpb.Event{Kv: kv})
		}
	}
	mv.keys += int64(len(r.Kvs))
	m.cfg.Report(Progress{Phase: Copying, Prefix: mv.Prefix, Keys: mv.keys})
	return err
}

// add queues a change. It may first write the earlier ones.
func (mv *mover) add(ctx context.Context, e *mvccpb.Event) error {
	size := changeBytes + 2*len(e.Kv.Key) + len(e.Kv.Value)
	if len(mv.pending) == keysPerTxn || (len(mv.pending) > 0 && mv.pendingBytes+size > messageBytes) {
		if err := mv.flush(ctx); err != nil {
			return err
		}
	}
	mv.pending[string(e.Kv.Key)] = e
	mv.pendingBytes += size
	return nil
}

// end notes that the move has ended at the given revision of the source.
func (mv *mover) end(ctx context.Context, revision int64) error {
	// A merge has the destination to itself. No watch may resume across it, and read the keys that were left behind.
	if mv.m.cfg.mergedAt > 0 {
		if _, err := mv.m.dst.kv.Compact(ctx, &pb.CompactionRequest{Revision: mv.checked}); err != nil && !isCompacted(err) {
			return fmt.Errorf("destination: %w", err)
		}
	}
	mv.note.FinalRevision = revision
	mv.note.Keys = mv.keys
	mv.note.UnleasedKeys = mv.unleasedKeys
	return mv.flush(ctx)
}

// flush writes the pending changes and the note in one transaction. It fails if another process has taken over, or if a client has
// written the resource.
func (mv *mover) flush(ctx context.Context) error {
	m := mv.m
	// Stop before the quota does, which would stop the destination's other clients too.
	st, err := m.dst.migration.Status(ctx, &migrationpb.StatusRequest{})
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	if err := noSpaceError(st.NoRoom); err != nil {
		return err
	}
	// Each key gets a higher revision than it has had at the source.
	if st.Header.Revision < m.head {
		if err := mv.raise(ctx); err != nil {
			return err
		}
	}
	txn, hasPuts, err := mv.transaction()
	if err != nil {
		return err
	}
	r, err := mv.commit(ctx, txn)
	if isEtcdError(err, rpctypes.ErrGRPCLeaseNotFound) {
		clear(mv.granted) // A lease has just expired at the destination.
		r, err = mv.commit(ctx, txn)
	}
	if err != nil {
		return err
	}
	if !r.Succeeded {
		if err := mv.checkOwner(ctx); err != nil && mv.note.FinalRevision == 0 {
			return err
		}
		return errDestinationChanged
	}
	mv.noteRevision = r.Header.Revision
	clear(mv.pending)
	mv.pendingBytes = 0
	return mv.checkWrites(hasPuts)
}

func (mv *mover) transaction() (_ *pb.TxnRequest, hasPuts bool, _ error) {
	mv.note.Checked = mv.checked
	note, err := json.Marshal(mv.note)
	noteKey := []byte(notePrefix + mv.Prefix)
	ownerKey := []byte(ownerPrefix + mv.Prefix)
	txn := &pb.TxnRequest{Compare: []*pb.Compare{
		{Key: ownerKey, Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{Value: []byte(mv.m.cfg.session.moverID)}},
		unchangedSince(noteKey, mv.noteRevision),
	}}
	put := func(r *pb.PutRequest) {
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}})
	}
	remove := func(key []byte) {
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}})
	}
	put(&pb.PutRequest{Key: noteKey, Value: note})
	if mv.note.FinalRevision > 0 {
		remove(ownerKey)
	}
	for _, e := range mv.pending {
		txn.Compare = append(txn.Compare, unchangedSince(e.Kv.Key, mv.checked))
		if e.Type == mvccpb.Event_DELETE {
			remove(e.Kv.Key)
		} else {
			put(&pb.PutRequest{Key: e.Kv.Key, Value: e.Kv.Value, Lease: mv.leaseOf(e.Kv.Lease)})
			hasPuts = true
		}
	}
	return txn, hasPuts, err
}

func unchangedSince(key []byte, revision int64) *pb.Compare {
	return &pb.Compare{Key: key, Target: pb.Compare_MOD, Result: pb.Compare_LESS, TargetUnion: &pb.Compare_ModRevision{ModRevision: revision + 1}}
}

// commit grants the leases of the pending changes, and sends their transaction.
func (mv *mover) commit(ctx context.Context, txn *pb.TxnRequest) (*pb.TxnResponse, error) {
	if len(mv.granted) > maxKnownLeases {
		clear(mv.granted)
	}
	for _, e := range mv.pending {
		id := e.Kv.Lease
		if id == 0 || mv.granted[id] {
			continue
		}
		r, err := mv.m.src.timeToLive(ctx, id)
		if err != nil {
			return nil, fmt.Errorf("source: %w", err)
		}
		ttl := int64(endedLeaseTTL)
		if r != nil {
			ttl = min(r.TTL+1, r.GrantedTTL) // The source rounds down.
		}
		_, err = mv.m.dst.lease.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: mv.leaseOf(id), TTL: ttl})
		if err != nil && !isEtcdError(err, rpctypes.ErrGRPCLeaseExist) {
			return nil, fmt.Errorf("destination: %w", err)
		}
		mv.granted[id] = true
	}
	r, err := mv.m.dst.kv.Txn(ctx, txn)
	if err != nil {
		return nil, fmt.Errorf("destination: %w%s", err, limitAdvice(err))
	}
	return r, nil
}

// limitAdvice says how to raise the destination's limit that has refused a transaction. It returns "" for other errors.
func limitAdvice(err error) string {
	switch {
	case isEtcdError(err, rpctypes.ErrGRPCNoSpace):
		return `; "pebbledash quota list" shows the quota that is nearly full; raise it, as in "pebbledash quota set group:events SIZE"`
	case isEtcdError(err, rpctypes.ErrGRPCTooManyOps):
		return "; restart its members with at least the default --max-txn-ops"
	case isEtcdError(err, rpctypes.ErrGRPCRequestTooLarge):
		return "; restart its members with a higher --max-request-bytes"
	}
	return ""
}

// leaseOf returns the destination's ID for a lease of the source. The destination may use the source's ID for a lease of its own. A
// hash avoids that, and is the same in each process.
func (mv *mover) leaseOf(id int64) int64 {
	if id == 0 {
		return 0
	}
	sum := sha256.Sum256(fmt.Append(nil, mv.note.SourceID, mv.Prefix, id))
	return int64(binary.BigEndian.Uint64(sum[:])>>1) | 1
}

// checkWrites checks that no client has written the resource before the last transaction, and advances mv.checked.
func (mv *mover) checkWrites(hasPuts bool) error {
	for reached := mv.checked; reached < mv.noteRevision; {
		if !hasPuts {
			_ = mv.watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{}}) // Recv reports the cause of a failure.
		}
		r, err := dial.Within(responseTimeout, errStreamTimeout, mv.watch.Recv, mv.m.cancel)
		if err != nil || r.Canceled {
			return fmt.Errorf("destination: %w", cmp.Or[error](err, errDestinationChanged))
		}
		if len(r.Events) == 0 && !r.Created {
			reached = r.Header.Revision
		}
		for _, e := range r.Events {
			// After the last note the resource is the clients'.
			if reached = e.Kv.ModRevision; reached < mv.noteRevision || (reached > mv.noteRevision && mv.note.FinalRevision == 0) {
				return mv.inUseError(e.Kv.Key)
			}
		}
	}
	mv.checked = mv.noteRevision
	return nil
}
