package faults

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
)

const (
	// progressRequestInterval is how often watchers request progress.
	progressRequestInterval = 150 * time.Millisecond
	// reopenPause is how long a watcher waits before it opens a stream again.
	reopenPause = 30 * time.Millisecond
	// shortWatchInterval is how often the test starts a new short-lived watch.
	shortWatchInterval = 400 * time.Millisecond
)

// stream runs watches on a raw gRPC stream. Whenever the gRPC stream breaks, it opens a new one.
type stream struct {
	*verdict
	recorder *recorder
	conn     *grpc.ClientConn
	logs     []*checker.WatchLog
	// requestsProgress is set if the stream sends progress requests.
	requestsProgress bool
	// requireLeader asks the member to end the stream if there is no leader. kube-apiserver asks for the same.
	requireLeader bool
	// lifetime is the time after which the client breaks the stream; 0 means never.
	lifetime time.Duration
}

// run watches until ctx ends.
func (s *stream) run(ctx context.Context) {
	for ctx.Err() == nil {
		s.watchOnce(ctx)
		select {
		case <-s.recorder.clk.After(reopenPause):
		case <-ctx.Done():
		}
	}
}

// watchOnce watches until the stream breaks.
func (s *stream) watchOnce(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if s.lifetime > 0 {
		ctx, cancel = context.WithTimeout(ctx, s.lifetime)
		defer cancel()
	}
	if s.requireLeader {
		ctx = clientv3.WithRequireLeader(ctx)
	}
	w, err := pb.NewWatchClient(s.conn).Watch(ctx)
	if err != nil {
		return
	}
	for i, l := range s.logs {
		if err := w.Send(l.Request(int64(i+1), l.Open(s.recorder.Now()))); err != nil {
			return
		}
	}
	if s.requestsProgress {
		go s.askForProgress(ctx, w)
	}
	created := make([]bool, len(s.logs))
	for {
		r, err := w.Recv()
		if err != nil || !s.handleResponse(r, created) {
			return
		}
	}
}

// checkCompacted checks that the server was right to cancel a watch as compacted. The cancellation is right
// only if at least one watch in logs needed a revision that may have been compacted.
func checkCompacted(v *verdict, r *recorder, logs []*checker.WatchLog, compacted int64) {
	asked := r.requestedCompactRev.Load()
	for _, l := range logs {
		if !l.SessionLong && l.ResumeRev() <= asked {
			return
		}
	}
	v.Violation("%s was cancelled as compacted at %d, but it was at %d, and the highest requested compaction is %d",
		logs[0].Name, compacted, logs[0].ResumeRev(), asked)
}

// askForProgress sends progress requests until ctx is done. No other goroutine may send on w meanwhile.
func (s *stream) askForProgress(ctx context.Context, w pb.Watch_WatchClient) {
	for {
		select {
		case <-s.recorder.clk.After(progressRequestInterval):
		case <-ctx.Done():
			return
		}
		if err := w.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}); err != nil {
			return
		}
	}
}

// handleResponse records a response, and reports whether the stream continues.
func (s *stream) handleResponse(r *pb.WatchResponse, isCreated []bool) bool {
	now := s.recorder.Now()
	if r.Canceled {
		if r.CompactRevision != 0 {
			checkCompacted(s.verdict, s.recorder, s.logs, r.CompactRevision)
		}
		return false
	}
	if r.WatchId == clientv3.InvalidWatchID {
		// This progress notification is for all watches of the stream.
		for i, l := range s.logs {
			if isCreated[i] {
				l.RecordEvents(now, r.Header.Revision, false, nil)
			}
		}
		return true
	}
	i := r.WatchId - 1
	if i < 0 || i >= int64(len(s.logs)) {
		s.Violation("a stream with watches 1 to %d received a response for watch %d", len(s.logs), r.WatchId)
		return false
	}
	if r.Created {
		isCreated[i] = true
		s.logs[i].RecordCreated(now, r.Header.Revision)
		return true
	}
	s.logs[i].RecordEvents(now, r.Header.Revision, r.Fragment, r.Events)
	return true
}

// watchLibrary watches with client/v3, which resumes a broken stream by itself.
func watchLibrary(ctx context.Context, v *verdict, r *recorder, library *clientv3.Client, l *checker.WatchLog, leader bool) {
	for ctx.Err() == nil {
		// A member without a leader may end the watch. If it does, start a new watch at the next revision, as
		// kube-apiserver does.
		once, cancel := context.WithCancel(ctx)
		if leader {
			once = clientv3.WithRequireLeader(once)
		}
		opts := []clientv3.OpOption{clientv3.WithRange(l.End), clientv3.WithRev(l.Open(r.Now()))}
		if l.Prev {
			opts = append(opts, clientv3.WithPrevKV())
		}
		if l.Progress {
			opts = append(opts, clientv3.WithProgressNotify())
		}
		for w := range library.Watch(once, l.Key, opts...) {
			switch {
			case w.CompactRevision != 0:
				checkCompacted(v, r, []*checker.WatchLog{l}, w.CompactRevision)
			case w.Err() != nil || w.Canceled:
			case len(w.Events) == 0 && !w.IsProgressNotify():
			default:
				l.RecordEvents(r.Now(), w.Header.Revision, false, w.Events)
			}
		}
		cancel()
		select {
		case <-r.clk.After(reopenPause):
		case <-ctx.Done():
		}
	}
}

// shortWatcher repeatedly starts short watches, at old revisions or at the current one. Each watch runs until it has
// caught up with the revision that was current at its start.
type shortWatcher struct {
	*verdict
	name     string
	recorder *recorder
	conn     *grpc.ClientConn
	random   *rand.Rand
	newest   func() int64 // the newest revision that any client has seen
	add      func(*checker.WatchLog)
}

func (w *shortWatcher) run(ctx context.Context) {
	for n := 0; ctx.Err() == nil; n++ {
		w.watchOnce(ctx, n)
		select {
		case <-w.recorder.clk.After(shortWatchInterval):
		case <-ctx.Done():
		}
	}
}

func (w *shortWatcher) watchOnce(ctx context.Context, n int) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	newest := w.newest()
	age := min(newest-1, 400)
	if w.random.IntN(12) == 0 {
		age = newest - 1
	}
	start := max(newest-w.random.Int64N(max(1, age)), w.recorder.requestedCompactRev.Load()+1)
	name := fmt.Sprintf("%s's watch %d from %d", w.name, n, start)
	if w.random.IntN(4) == 0 {
		start = 0
		name = fmt.Sprintf("%s's watch %d from now", w.name, n)
	}
	l := checker.NewWatchLog(name, everything, everything, start)
	if w.random.IntN(2) == 0 {
		l.Key = prefixes[w.random.IntN(len(prefixes))]
		l.End = clientv3.GetPrefixRangeEnd(l.Key)
	}
	l.Prev = w.random.IntN(2) == 0
	l.Fragment = w.random.IntN(4) == 0
	l.Progress = w.random.IntN(2) == 0
	w.add(l)
	watching, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		s := &stream{verdict: w.verdict, recorder: w.recorder, conn: w.conn, logs: []*checker.WatchLog{l}, requestsProgress: true}
		s.watchOnce(watching)
	}()
	// Ignore the error: the member may be cut off or stopped.
	_ = l.Wait(ctx, newest)
	stop()
	<-done
}
