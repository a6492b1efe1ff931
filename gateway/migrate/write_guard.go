package migrate

import (
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/gateway/dial"
)

// A writeGuard checks that clients have stopped writing to the source while [Finish] runs. Finish keeps the same guard
// when it retries.
//
// The guard ignores deletions caused by expiring leases, because leases keep expiring long after the clients have
// stopped. This is safe: the same leases expire at the destination.
type writeGuard struct {
	// force makes the guard ignore clients' writes instead of returning an error.
	force bool
	// head is the source's revision at the last successful check. It is 0 before the first check.
	head int64
}

// check returns an error if a client has written to the source since the first call to check. On success it saves the
// source's current revision in g.head. If g.force is set, writes are not an error.
func (g *writeGuard) check(ctx context.Context, m *migration) error {
	if g.force || g.head == 0 {
		head, err := m.src.head(ctx)
		if err != nil {
			return fmt.Errorf("source: %w", err)
		}
		g.head = head.Revision
		return nil
	}
	newWrites, err := m.writesAfter(ctx, g.head)
	switch {
	case newWrites.count > 0:
		return fmt.Errorf("%w (%d writes after revision %d; last key written: %q)", ErrSourceWritten, newWrites.count, g.head, newWrites.key)
	case errors.Is(err, errWatchCompacted): // Do not retry: the compacted changes can never be examined.
		return fmt.Errorf("%w (the changes after revision %d cannot be checked, because the source has compacted them)",
			ErrSourceWritten, g.head)
	case errors.Is(err, errFarBehind):
		return fmt.Errorf("%w (%d revisions after revision %d are too many to check)", ErrSourceWritten, newWrites.head-g.head, g.head)
	case err != nil:
		return fmt.Errorf("source: %w", err)
	}
	g.head = newWrites.head
	return nil
}

// writes is the result of migration.writesAfter.
type writes struct {
	// head is the source's revision at the start of writesAfter. Later writes are not counted.
	head int64
	// count is the number of revisions that clients have written. Lease expiries do not count.
	count int64
	// key is one of the keys written in the last counted revision.
	key []byte
}

// writesAfter counts the writes that clients have made to the source since the given revision.
func (m *migration) writesAfter(ctx context.Context, revision int64) (writes, error) {
	head, err := m.src.head(ctx)
	found := writes{head: head.GetRevision()}
	if err != nil || found.head <= revision {
		return found, err
	}
	if m.src.isFarBehind(revision, found.head) {
		return found, errFarBehind
	}
	leaseEnded := map[int64]bool{0: false}
	lastCounted := revision
	err = m.eachEvent(ctx, m.src, &pb.WatchCreateRequest{StartRevision: revision + 1, PrevKv: true}, found.head, func(e *mvccpb.Event) error {
		if !m.cfg.copies(e.Kv.Key) {
			return nil
		}
		expiry, err := m.src.isExpiry(ctx, e, leaseEnded)
		if err == nil && !expiry && e.Kv.ModRevision > lastCounted {
			lastCounted = e.Kv.ModRevision
			found.count++
			found.key = e.Kv.Key
		}
		return err
	})
	return found, err
}

// eachEvent watches all keys of a cluster, and calls fn for each event, until the watch has reached the last revision. fn
// may also get later events.
func (m *migration) eachEvent(ctx context.Context, c *cluster, watch *pb.WatchCreateRequest, last int64, fn func(*mvccpb.Event) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w, err := c.watchAll(ctx, watch)
	if err != nil {
		return err
	}
	if c.runsPebbledash {
		m.workers.Go(func() { m.askProgress(ctx, w) })
	}
	for revision := watch.StartRevision - 1; revision < last; {
		r, err := dial.Within(responseTimeout, errStreamTimeout, w.Recv, cancel)
		if err = errors.Join(err, watchError(r)); err != nil {
			return err
		}
		if c.runsPebbledash && len(r.Events) == 0 {
			revision = r.Header.GetRevision()
		}
		for _, e := range r.Events {
			revision = e.Kv.ModRevision
			if err := fn(e); err != nil {
				return err
			}
		}
	}
	return nil
}

// askProgress periodically requests progress notifications on w until ctx ends. They tell the caller which revision the
// watch has reached. Events alone are not enough, because Pebbledash can have revisions without events.
func (m *migration) askProgress(ctx context.Context, w pb.Watch_WatchClient) {
	ticker := m.cfg.Clock.NewTicker(pollInterval)
	defer ticker.Stop()
	for w.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{}}) == nil {
		select {
		case <-ticker.C():
		case <-ctx.Done():
			return
		}
	}
}

// isExpiry reports whether e deletes a key whose lease has ended. It caches its lease lookups in leaseEnded.
func (c *cluster) isExpiry(ctx context.Context, e *mvccpb.Event, leaseEnded map[int64]bool) (bool, error) {
	if e.Type != mvccpb.Event_DELETE {
		return false, nil
	}
	id := e.PrevKv.GetLease()
	if _, ok := leaseEnded[id]; !ok {
		r, err := c.timeToLive(ctx, id)
		if err != nil {
			return false, err
		}
		// r is nil if the lease has ended. Do not test for r.TTL == 0, because a live lease reports 0 in its last
		// second.
		leaseEnded[id] = r == nil
	}
	return leaseEnded[id], nil
}

// countLost returns the number of revisions that clients wrote to the source after the given revision.
func (m *migration) countLost(ctx context.Context, revision int64) (int64, error) {
	w, err := m.writesAfter(ctx, revision)
	if errors.Is(err, errWatchCompacted) || errors.Is(err, errFarBehind) {
		// The revisions cannot be examined. Assume that all of them were client writes.
		return w.head - revision, nil
	}
	return w.count, err
}
