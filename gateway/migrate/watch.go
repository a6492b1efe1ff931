package migrate

import (
	"context"
	"fmt"
	"math"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
)

// A watch that is behind is expensive for etcd. It gets 1,000 revisions at a time, in one message. For each message etcd
// decodes the whole rest, with the lock that writes need. So a migration that is further behind than these limits takes a
// snapshot, which has the same revisions. Pebbledash needs no such limits.
const (
	maxWatchedRevisions = 5000
	maxWatchedBytes     = 16 << 20
	// fewRevisions may be watched whatever their size.
	fewRevisions = 16
	// maxResponseBytes bounds the memory for a message, in case the bytes were underestimated.
	maxResponseBytes = 2 * maxWatchedBytes
)

const (
	// errWatchCompacted means that a compaction has overtaken the watch. The next attempt copies a new snapshot.
	errWatchCompacted = transientError("changes were compacted on the source before they could be copied")
	// errResponseTooLarge means that the watch cannot go on. The next attempt copies a new snapshot.
	errResponseTooLarge = transientError("a response of the source's watch is too large")
	errFarBehind        = transientError("the source's watch has fallen far behind")
)

// isFarBehind reports whether a watch at the given revision has too many revisions to catch up with.
func (c *cluster) isFarBehind(revision, head int64) bool {
	return !c.runsPebbledash && head-revision > maxWatchedRevisions
}

// mayWatchAfter reports whether a watch may fetch the changes after the given revision. st is the source's status.
func (m *migration) mayWatchAfter(revision int64, st *pb.StatusResponse) bool {
	if m.src.runsPebbledash || m.head-revision <= fewRevisions {
		return true
	}
	known := m.cfg.session.currentMarks().UsedBytes
	return !m.src.isFarBehind(revision, m.head) && (known == 0 || st.DbSizeInUse-known <= maxWatchedBytes)
}

// watchFrom starts watching the source. The watch fills the spool until ctx ends.
func (m *migration) watchFrom(ctx context.Context, revision int64) error {
	limit := maxResponseBytes
	if m.src.runsPebbledash {
		limit = math.MaxInt32
	}
	ctx, cancel := context.WithCancel(ctx)
	// etcd's time to fill a fragment is quadratic in its events: 100,000 deletions would keep it busy for minutes.
	request := &pb.WatchCreateRequest{StartRevision: revision, ProgressNotify: true, Fragment: m.src.runsPebbledash}
	w, err := m.src.watchAll(ctx, request, grpc.MaxCallRecvMsgSize(limit))
	if err != nil {
		cancel()
		return err
	}
	m.watch = w
	m.watchEnded = ctx.Done()
	pauses := make(chan []witness, maxPauses)
	m.workers.Go(func() {
		defer cancel()
		err := m.fillSpool(ctx, w, pauses)
		// A broken connection will answer no check. Its last changes may be those of a source that has died.
		m.spool.end(err, status.Code(err) == codes.Unavailable)
	})
	m.workers.Go(func() { m.checkPauses(ctx, pauses) })
	return nil
}

// fillSpool returns the error that has ended the watch. For each response that it holds, it sends the changes before it.
func (m *migration) fillSpool(ctx context.Context, w pb.Watch_WatchClient, pauses chan<- []witness) error {
	room := pacer{cfg: m.cfg}
	lastChangeAt := m.cfg.Clock.Now()
	for {
		r, err := w.Recv()
		if err == nil {
			err = watchError(r)
		} else if status.Code(err) == codes.ResourceExhausted && !rpcerr.IsRefusal(err) {
			err = errResponseTooLarge
		}
		if id := r.GetHeader().GetClusterId(); err == nil && id != 0 && id != m.source.ClusterId {
			err = errOtherSource
		}
		if err == nil {
			err = room.add(ctx, proto.Size(r), 0)
		}
		if err != nil {
			return err
		}
		// A progress notification cannot be checked, but it changes no key.
		now := m.cfg.Clock.Now()
		isHeld := len(r.Events) > 0 && now.Sub(lastChangeAt) >= minRestoreTime
		if err := m.spool.put(r, now, isHeld); err != nil {
			return err
		}
		if len(r.Events) == 0 {
			continue
		}
		if isHeld {
			select {
			case pauses <- m.watched.last(fewWitnesses):
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		lastChangeAt = now
		for _, e := range r.Events {
			m.watched.add(e.Kv.ModRevision, e.Kv, e.Type == mvccpb.Event_DELETE)
		}
		last := r.Events[len(r.Events)-1].Kv.ModRevision
		m.cfg.session.received.Store(last)
		if m.src.isFarBehind(last, r.Header.GetRevision()) {
			return errFarBehind
		}
	}
}

func watchError(r *pb.WatchResponse) error {
	switch {
	case r.GetCompactRevision() > 0:
		return errWatchCompacted
	case r.GetCanceled():
		// etcd refuses a token from before a change of users. Any lasting cause also fails the next attempt's first read.
		return transientError(fmt.Sprint("the source canceled the watch: ", r.CancelReason))
	}
	return nil
}
