package mix

import (
	"context"
	"errors"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/raw"
)

// watcher watches one resource, as kube-apiserver's watch cache does.
type watcher struct {
	stream grpc.ClientStream
	mu     sync.Mutex // guards the fields below, and serializes calls of stream.SendMsg
	// writeDue maps a revision to the time at which its write was due.
	writeDue map[int64]time.Time
	// eventArrival maps a revision to the time at which its event arrived, which may be before the write's response.
	eventArrival map[int64]time.Time
	// progressDue holds the scheduled send time of each unanswered progress request.
	progressDue []time.Time
	progress    *openloop.Recorder
}

// watch starts a watch on a resource at the given revision.
func watch(ctx context.Context, r *resource, revision int64, progress *openloop.Recorder) (*watcher, error) {
	end := []byte(r.prefix())
	end[len(end)-1]++
	stream, err := raw.Watch(ctx, r.conn, &pb.WatchCreateRequest{
		Key: []byte(r.prefix()), RangeEnd: end, StartRevision: revision, PrevKv: true, ProgressNotify: true,
	})
	if err != nil {
		return nil, err
	}
	return &watcher{stream: stream, writeDue: map[int64]time.Time{}, eventArrival: map[int64]time.Time{}, progress: progress}, nil
}

// The protobuf field numbers in a WatchResponse; see rpc.proto.
const (
	responseCanceled = 4
	responseEvents   = 11
	eventKV          = 2
	kvMod            = 3
)

// follow receives the watch's responses, and stores their arrival times. It runs until an error occurs.
func (w *watcher) follow() error {
	for {
		var m raw.Message
		if err := w.stream.RecvMsg(&m); err != nil {
			return err
		}
		now := time.Now()
		var mods []int64
		canceled := false
		err := raw.Fields(m.Take(), func(number protowire.Number, value []byte, varint uint64) {
			switch number {
			case responseEvents:
				mods = append(mods, raw.Varint(raw.Bytes(value, eventKV), kvMod))
			case responseCanceled:
				canceled = varint != 0
			default:
			}
		})
		if err != nil {
			return err
		}
		if canceled {
			return errors.New("the server canceled the watch")
		}
		w.mu.Lock()
		for _, mod := range mods {
			w.eventArrival[mod] = now
		}
		if len(mods) == 0 {
			// A response without events is a progress notification. Count it as the answer to all pending progress
			// requests, because they all ask for the same thing: the current revision.
			for _, due := range w.progressDue {
				w.progress.Record(due, now.Sub(due))
			}
			w.progressDue = nil
		}
		w.mu.Unlock()
	}
}

// askProgress sends a progress request that was scheduled for dueTime. The latency is measured from dueTime.
func (w *watcher) askProgress(dueTime time.Time) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.progressDue = append(w.progressDue, dueTime)
	return w.stream.SendMsg(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}})
}

func (w *watcher) recordWrite(revision int64, due time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.writeDue[revision] = due
}

// match adds the delivery latency of each received event to r.
func (w *watcher) match(r *openloop.Recorder) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for revision, due := range w.writeDue {
		if at, ok := w.eventArrival[revision]; ok {
			r.Record(due, at.Sub(due))
		}
	}
}

// outstanding returns the numbers of missing events and of unanswered progress requests.
func (w *watcher) outstanding() (missing, open int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for revision := range w.writeDue {
		if _, ok := w.eventArrival[revision]; !ok {
			missing++
		}
	}
	return missing, len(w.progressDue)
}
