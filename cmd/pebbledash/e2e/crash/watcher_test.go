package crash_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
)

// watcher is a client that watches a range from the first revision on, across all kills.
type watcher struct {
	name     string
	key, end string
	prev     bool // if set, the watch requests previous values
	fragment bool
	// rawStream is set if the watcher uses a raw gRPC stream instead of client/v3, and so must resume the watch itself.
	rawStream bool

	ledger  *ledger
	history *history // nil unless the watcher watches all keys

	mu sync.Mutex
	// mu guards the fields below.

	reached      int64            // all events up to this revision have been received
	lastEventRev int64            // the revision of the last event
	pending      []revisionEvents // revisions that were received but not yet checked
	streams      int              // number of streams opened
	progress     int              // number of progress notifications received
	advanced     chan bool        // capacity 1; signaled when watcher.reached may have changed
}

// revisionEvents holds the events of one revision, as a watcher received them.
type revisionEvents struct {
	rev    int64
	events []event
	prev   []*mvccpb.KeyValue
}

func (w *watcher) recordResponse(header int64, events []*mvccpb.Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(events) == 0 {
		w.progress++
		if header < w.reached {
			w.ledger.Violation("%s received progress to %d after %d", w.name, header, w.reached)
		}
		w.reached = max(w.reached, header)
	}
	for len(events) > 0 {
		rev := events[0].Kv.ModRevision
		n := slices.IndexFunc(events, func(e *mvccpb.Event) bool { return e.Kv.ModRevision != rev })
		if n < 0 {
			n = len(events)
		}
		w.recordRevision(rev, events[:n])
		events = events[n:]
	}
	w.ledger.recordSeen(w.reached, w.name)
	select {
	case w.advanced <- true:
	default:
	}
}

// recordRevision records the events of a whole revision.
//
// REQUIRES: mu.
func (w *watcher) recordRevision(rev int64, events []*mvccpb.Event) {
	if rev <= w.reached {
		w.ledger.Violation("%s received revision %d (%v ...) after everything up to %d (last event: %d)",
			w.name, rev, keystate.EventOf(events[0]), w.reached, w.lastEventRev)
		return
	}
	w.reached, w.lastEventRev = rev, rev
	received := revisionEvents{rev: rev}
	for _, e := range events {
		received.events = append(received.events, keystate.EventOf(e))
		received.prev = append(received.prev, e.PrevKv)
	}
	w.pending = append(w.pending, received)
	if w.history != nil {
		if err := w.history.add(rev, received.events); err != nil {
			w.ledger.Violation("%s: %v", w.name, err)
		}
	}
}

func (w *watcher) reachedRev() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.reached
}

// wait waits until the watcher has received everything up to rev.
func (w *watcher) wait(ctx context.Context, rev int64) error {
	for w.reachedRev() < rev {
		select {
		case <-w.advanced:
		case <-ctx.Done():
			return fmt.Errorf("%s has only reached revision %d, want %d: %w", w.name, w.reachedRev(), rev, ctx.Err())
		}
	}
	return nil
}

// check compares the watcher's events with the model, for the revisions in (prevRev, upTo].
func (w *watcher) check(c *checker, prevRev, upTo int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for rev := prevRev + 1; rev <= upTo; rev++ {
		seen, _ := c.history.at(rev)
		want := slices.DeleteFunc(slices.Clone(seen.events), func(e event) bool { return !keystate.Covers(w.key, w.end, e.Key) })
		var got revisionEvents
		if len(w.pending) > 0 && w.pending[0].rev == rev {
			got, w.pending = w.pending[0], w.pending[1:]
		}
		if !slices.Equal(want, got.events) {
			c.Violation("%s: revision %d is %s", w.name, rev, difference(want, got.events))
			return
		}
		for i, e := range got.events {
			w.checkPrev(c, e, got.prev[i])
		}
	}
}

// checkPrev compares an event's previous state with the model.
func (w *watcher) checkPrev(c *checker, e event, prev *mvccpb.KeyValue) {
	want, existed := c.model.At(e.Key, e.Mod-1)
	existed = existed && w.prev
	switch {
	case existed != (prev != nil):
		c.Violation("%s: %v has the previous state %v; want a previous state: %t", w.name, e, prev, existed)
	case existed && keystate.ItemOf(prev) != want:
		c.Violation("%s: %v has the previous state %v, want %v", w.name, e, keystate.ItemOf(prev), want)
	}
}

// watchLibrary watches with client/v3, which resumes by itself.
func (w *watcher) watchLibrary(ctx context.Context, client *clientv3.Client) {
	opts := []clientv3.OpOption{clientv3.WithRange(w.end), clientv3.WithRev(firstRevision), clientv3.WithProgressNotify()}
	if w.prev {
		opts = append(opts, clientv3.WithPrevKV())
	}
	if w.fragment {
		opts = append(opts, clientv3.WithFragment())
	}
	for r := range client.Watch(ctx, w.key, opts...) {
		if err := r.Err(); err != nil {
			w.ledger.Violation("%s is cancelled: %v", w.name, err)
			return
		}
		w.recordResponse(r.Header.Revision, r.Events)
	}
	if ctx.Err() == nil {
		w.ledger.Violation("%s has ended", w.name)
	}
}

// watchRawStream watches on a raw gRPC stream, and opens a new stream whenever it breaks.
func (w *watcher) watchRawStream(ctx context.Context, conn *grpc.ClientConn) {
	for ctx.Err() == nil {
		err := w.watchOnce(ctx, conn)
		// gRPC reports Internal for a stream that was cut in the middle of a message.
		if code := status.Code(err); ctx.Err() == nil && code != codes.Unavailable && code != codes.Internal {
			w.ledger.Violation("%s: %v", w.name, err)
			return
		}
	}
}

func (w *watcher) watchOnce(ctx context.Context, conn *grpc.ClientConn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := openWatch(ctx, conn, &pb.WatchCreateRequest{
		Key: []byte(w.key), RangeEnd: []byte(w.end), StartRevision: w.reachedRev() + 1, PrevKv: w.prev, ProgressNotify: true,
	})
	if err != nil {
		return err
	}
	w.mu.Lock()
	w.streams++
	w.mu.Unlock()
	for {
		r, err := stream.Recv()
		if err != nil {
			return err
		}
		switch {
		case r.Canceled:
			return fmt.Errorf("cancelled: %s, compacted at %d", r.CancelReason, r.CompactRevision)
		case r.Created:
		default:
			w.recordResponse(r.Header.Revision, r.Events)
		}
	}
}

// openWatch opens a stream with one watch.
func openWatch(ctx context.Context, conn *grpc.ClientConn, req *pb.WatchCreateRequest) (pb.Watch_WatchClient, error) {
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return nil, err
	}
	return stream, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: req}})
}

// errCompacted reports that a watch was cancelled because its revision is compacted.
type errCompacted struct{ rev int64 }

func (e errCompacted) Error() string { return fmt.Sprintf("compacted at %d", e.rev) }

// replay watches all keys in the revisions [from, upTo], and passes the events of every revision to the callback.
// Revision upTo must have events.
func replay(ctx context.Context, conn *grpc.ClientConn, from, upTo int64, each func(rev int64, events []event)) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	stream, err := openWatch(ctx, conn, &pb.WatchCreateRequest{
		Key: []byte(everything), RangeEnd: []byte(everything), StartRevision: from,
	})
	if err != nil {
		return err
	}
	for last := from - 1; last < upTo; {
		r, err := stream.Recv()
		switch {
		case err != nil:
			return err
		case r.CompactRevision != 0:
			return errCompacted{r.CompactRevision}
		case r.Canceled:
			return errors.New(r.CancelReason)
		}
		for events := r.Events; len(events) > 0; {
			rev := events[0].Kv.ModRevision
			if rev <= last {
				return fmt.Errorf("revision %d comes after %d", rev, last)
			}
			last = rev
			var these []event
			for len(events) > 0 && events[0].Kv.ModRevision == rev {
				these = append(these, keystate.EventOf(events[0]))
				events = events[1:]
			}
			each(rev, these)
		}
	}
	return nil
}
