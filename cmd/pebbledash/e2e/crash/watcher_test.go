package crash_test

import (
	"context"
	"errors"
	"fmt"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
)

// startWatchers starts the watches that outlive all kills. The first one watches all keys.
func (s *session) startWatchers(ctx context.Context) {
	end := clientv3.GetPrefixRangeEnd
	for _, w := range []struct {
		name, key, end           string
		prev, fragment, clientv3 bool
	}{
		{name: "watch of all keys", key: everything, end: everything},
		{name: "client/v3's watch of all keys", key: everything, end: everything, prev: true, clientv3: true},
		{name: "client/v3's watch of all keys in fragments", key: root, end: end(root), fragment: true, clientv3: true},
		{name: "watch of shared keys", key: sharedRoot, end: end(sharedRoot), prev: true},
		{name: "watch of one shared key", key: numberedKey(sharedRoot, 0)},
		{name: "client/v3's watch of one shared key", key: numberedKey(sharedRoot, 1), prev: true, clientv3: true},
		{name: "client/v3's watch of one writer's keys", key: ownRoot(0), end: end(ownRoot(0)), clientv3: true},
		{name: "client/v3's watch of leased keys", key: leaseRoot, end: end(leaseRoot), prev: true, clientv3: true},
	} {
		log := s.ledger.newWatch(w.name, w.key, w.end, checker.FirstRevision)
		log.Prev = w.prev
		log.Fragment = w.fragment
		log.UsesClientv3 = w.clientv3
		log.Progress = true
		log.SessionLong = true
		s.watches = append(s.watches, log)
		if w.clientv3 {
			s.running.Go(func() { s.watchLibrary(ctx, log) })
		} else {
			s.running.Go(func() { s.watchRawStream(ctx, log) })
		}
	}
}

// watchLibrary watches with client/v3, which resumes by itself.
func (s *session) watchLibrary(ctx context.Context, log *checker.WatchLog) {
	now := s.ledger.recorder.Now
	opts := []clientv3.OpOption{clientv3.WithRange(log.End), clientv3.WithRev(log.Open(now())), clientv3.WithProgressNotify()}
	if log.Prev {
		opts = append(opts, clientv3.WithPrevKV())
	}
	if log.Fragment {
		opts = append(opts, clientv3.WithFragment())
	}
	for r := range s.library.Watch(ctx, log.Key, opts...) {
		if r.Err() != nil && ctx.Err() == nil {
			s.Violation("%s is cancelled: %v", log.Name, r.Err())
		}
		if r.Err() != nil {
			return
		}
		log.RecordEvents(now(), r.Header.Revision, false, r.Events)
	}
	if ctx.Err() == nil {
		s.Violation("%s has ended", log.Name)
	}
}

// watchRawStream watches on a raw gRPC stream, and opens a new stream whenever it breaks.
func (s *session) watchRawStream(ctx context.Context, log *checker.WatchLog) {
	c := newClient(log.Name, s.ledger, s.conn)
	for ctx.Err() == nil {
		err := c.watch(ctx, log, func(*pb.WatchResponse) bool { return false })
		// gRPC reports Internal for a stream that was cut in the middle of a message.
		if code := status.Code(err); ctx.Err() == nil && code != codes.Unavailable && code != codes.Internal {
			s.Violation("%s: %v", log.Name, err)
			return
		}
	}
}

// errCompacted reports that a watch was cancelled because its revision is compacted.
type errCompacted struct{ rev int64 }

func (e errCompacted) Error() string { return fmt.Sprintf("compacted at %d", e.rev) }

// watch opens a stream with one watch, and records its responses until isLast returns true or the stream ends.
func (c *client) watch(ctx context.Context, log *checker.WatchLog, isLast func(*pb.WatchResponse) bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	now := c.ledger.recorder.Now
	stream, err := pb.NewWatchClient(c.conn).Watch(ctx)
	if err != nil {
		return err
	}
	// After io.EOF, Recv returns the reason.
	if err := stream.Send(log.Request(0, log.Open(now()))); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	for {
		r, err := stream.Recv()
		switch {
		case err != nil:
			return err
		case r.CompactRevision != 0:
			return errCompacted{r.CompactRevision}
		case r.Canceled:
			return fmt.Errorf("cancelled: %s", r.CancelReason)
		case r.Created:
			log.RecordCreated(now(), r.Header.Revision)
		default:
			log.RecordEvents(now(), r.Header.Revision, r.Fragment, r.Events)
		}
		if isLast(r) {
			return nil
		}
	}
}

// replay watches all keys again in the revisions [from, upTo]. Revision upTo must have events.
func (c *client) replay(ctx context.Context, from, upTo int64) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	log := c.ledger.newWatch(fmt.Sprintf("a watch from revision %d after a restart", from), everything, everything, from)
	return c.watch(ctx, log, func(*pb.WatchResponse) bool { return log.ResumeRev() > upTo })
}
