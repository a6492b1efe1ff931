package sequence

import (
	"context"
	"errors"
	"fmt"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
)

// watchStream is one Watch stream, which carries several watches.
type watchStream struct {
	stream       grpc.BidiStreamingClient[pb.WatchRequest, pb.WatchResponse]
	cancelStream context.CancelFunc
	// control receives the response to each WatchCreateRequest and WatchCancelRequest.
	control chan *pb.WatchResponse
	done    chan struct{}

	// mu guards the fields below. Every change to them is signalled on the channel "changed".
	mu       sync.Mutex
	changed  chan struct{}
	err      error
	byID     map[int64]*inbox
	byNumber map[int]*inbox
	// nextID is the lowest ID that the server may assign to the next watch.
	nextID int64
	// progress is the last revision that was reported for the whole stream.
	progress int64
	// notifications holds the progress notifications that have not been checked yet.
	notifications []progressNotification
	fragments     int
}

type progressNotification struct {
	revision int64
	// eventCounts has an entry for each notified watch, keyed by the watch's number. The value is how many events
	// the watch had received before the notification.
	eventCounts map[int]int
}

// inbox holds the responses of one watch.
type inbox struct {
	number int
	id     int64
	events []*mvccpb.Event
	// dropped is the number of earlier events that were compared and discarded.
	dropped int
	// last is the revision of the last event.
	last int64
	// synced is set once the watch has received an event or a progress notification.
	synced bool
	// cancelResp is the response that cancelled the watch because of a compaction.
	cancelResp *pb.WatchResponse
	// partial is set while further fragments of a response are expected.
	partial bool
}

func newWatchStream(conn *grpc.ClientConn) (*watchStream, error) {
	ctx, cancel := context.WithCancel(context.Background())
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		cancel()
		return nil, err
	}
	ws := &watchStream{
		stream: stream, cancelStream: cancel,
		control: make(chan *pb.WatchResponse, 1), done: make(chan struct{}), changed: make(chan struct{}, 1),
		byID: map[int64]*inbox{}, byNumber: map[int]*inbox{},
	}
	go ws.receive()
	return ws, nil
}

func (ws *watchStream) close() {
	ws.cancelStream()
	<-ws.done
}

func (ws *watchStream) receive() {
	defer close(ws.done)
	for {
		r, err := ws.stream.Recv()
		if err == nil {
			err = ws.handleResponse(r)
		}
		if err != nil {
			ws.mu.Lock()
			ws.err = err
			ws.mu.Unlock()
			ws.wake()
			close(ws.control)
			return
		}
	}
}

func (ws *watchStream) wake() {
	select {
	case ws.changed <- struct{}{}:
	default:
	}
}

// handleResponse records a response, or hands it to the caller that waits for it.
func (ws *watchStream) handleResponse(r *pb.WatchResponse) error {
	if r.Created || (r.Canceled && r.CompactRevision == 0) {
		ws.control <- r
		return nil
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	defer ws.wake()
	if r.WatchId == -1 {
		ws.progress = max(ws.progress, r.Header.Revision)
		n := progressNotification{r.Header.Revision, map[int]int{}}
		for number, w := range ws.byNumber {
			n.eventCounts[number] = w.dropped + len(w.events)
		}
		ws.notifications = append(ws.notifications, n)
		return nil
	}
	w := ws.byID[r.WatchId]
	switch {
	case w == nil:
		return fmt.Errorf("a response for watch id %d, which does not exist: %v", r.WatchId, r)
	case w.cancelResp != nil:
		return fmt.Errorf("a response for watch id %d after its end: %v", r.WatchId, r)
	case r.Canceled:
		w.cancelResp = r
		return nil
	case len(r.Events) == 0:
		ws.notifications = append(ws.notifications, progressNotification{r.Header.Revision, map[int]int{w.number: w.dropped + len(w.events)}})
		return nil
	}
	if r.Fragment {
		ws.fragments++
	}
	if first := r.Events[0].Kv.ModRevision; !w.partial && first <= w.last {
		return fmt.Errorf("watch number %d got revision %d after %d in another response", w.number, first, w.last)
	}
	w.last = r.Events[len(r.Events)-1].Kv.ModRevision
	if w.last > r.Header.Revision {
		return fmt.Errorf("watch number %d got revision %d in a response whose header says %d", w.number, w.last, r.Header.Revision)
	}
	w.partial = r.Fragment
	w.events = append(w.events, r.Events...)
	return nil
}

// roundTrip sends a request and waits for its answer.
func (ws *watchStream) roundTrip(ctx context.Context, r *pb.WatchRequest) answer {
	if err := ws.stream.Send(r); err != nil {
		return answer{err: err}
	}
	select {
	case resp, ok := <-ws.control:
		if !ok {
			return answer{err: ws.err} // ws.err was set before the channel was closed, so no lock is needed.
		}
		return answer{resp: resp}
	case <-ctx.Done():
		return answer{err: fmt.Errorf("%v is not answered", r)}
	}
}

// create opens a watch and registers it under the given number.
func (ws *watchStream) create(ctx context.Context, number int, r *pb.WatchCreateRequest) answer {
	// Events may arrive right after the response, so register the inbox before sending the request. The watch's ID
	// is predictable, because the server assigns IDs in ascending order.
	ws.mu.Lock()
	w := &inbox{number: number, id: r.WatchId}
	if w.id == 0 && !isEmptyRange(r) {
		for ws.byID[ws.nextID] != nil {
			ws.nextID++
		}
		w.id = ws.nextID
		ws.nextID++
	}
	inUse := ws.byID[w.id] != nil
	if !inUse {
		ws.byID[w.id] = w
		ws.byNumber[number] = w
	}
	ws.mu.Unlock()
	a := ws.roundTrip(ctx, &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}})
	ws.mu.Lock()
	defer ws.mu.Unlock()
	resp, _ := a.resp.(*pb.WatchResponse)
	switch {
	case inUse || resp.GetCanceled() || a.err != nil:
		if !inUse {
			delete(ws.byID, w.id)
			delete(ws.byNumber, number)
		}
	case resp.WatchId != w.id:
		return answer{err: fmt.Errorf("the watch got id %d and not %d", resp.WatchId, w.id)}
	}
	return a
}

// cancel cancels the watch with the given number. It fails if there is none.
func (ws *watchStream) cancel(ctx context.Context, number int) answer {
	ws.mu.Lock()
	w := ws.byNumber[number]
	ws.mu.Unlock()
	if w == nil {
		return answer{err: errors.New("no such watch")}
	}
	a := ws.roundTrip(ctx, &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{
		CancelRequest: &pb.WatchCancelRequest{WatchId: w.id},
	}})
	ws.mu.Lock()
	defer ws.mu.Unlock()
	delete(ws.byID, w.id)
	delete(ws.byNumber, number)
	return a
}

// inbox returns a copy of the inbox of an open watch.
func (ws *watchStream) inbox(number int) inbox {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	return *ws.byNumber[number]
}

// waitUntil blocks until cond returns true. It calls cond with ws.mu held.
func (ws *watchStream) waitUntil(ctx context.Context, cond func() bool) error {
	for {
		ws.mu.Lock()
		ok := cond()
		err := ws.err
		ws.mu.Unlock()
		switch {
		case ok:
			return nil
		case err != nil:
			return err
		}
		select {
		case <-ws.changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
