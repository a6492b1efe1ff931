package migrate

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

const (
	// batchBytes is the target size of a batch. A single large revision may exceed it.
	batchBytes = 4 << 20
	// messageBytes is the target size of each message of a batch. Every server accepts this size, whatever its
	// --max-request-bytes.
	messageBytes = 512 << 10
	// changeBytes is the approximate size of a change without its key and value.
	changeBytes = 64
	// maxUnacked limits the number of batches that were sent but not yet acknowledged.
	maxUnacked = 2
	// endedLeaseTTL is the TTL, in seconds, for recreating a lease that has already ended at the source. Old versions
	// of keys may refer to such a lease. It also stands in for a TTL that the source has not told yet.
	endedLeaseTTL = 3600
	// spreadRevisions is the number of revisions that are set aside for splitting an oversized deletion. If the
	// deletion at revision R is too large to migrate, the user is told to compact the source at R+spreadRevisions or
	// later. The compaction leaves a [gap], and the next run spreads the deletion over the gap's revisions.
	spreadRevisions = 100
)

// errTooLarge means that a revision does not fit into one batch. A revision is atomic, so it cannot be split.
var errTooLarge = errors.New("the revision is too large to migrate")

// sentBatch describes a batch that was sent but is not yet acknowledged.
type sentBatch struct {
	firstArrival time.Time
	lastRevision int64
}

// batch collects revisions and sends them to the destination.
type batch struct {
	m      *migration
	stream grpc.BidiStreamingClient[migrationpb.MirrorRequest, migrationpb.MirrorResponse]
	// next is the request being built. size is its approximate size in bytes.
	next *migrationpb.MirrorRequest
	size int
	// lastAdded is the last revision added to the batch.
	lastAdded int64
	// lastAcked is the last revision that the destination has acknowledged.
	lastAcked int64
	// nextFreeSub is the next unused sub-revision of revision lastAdded.
	nextFreeSub int64
	// gapEnd is the revision at which the [gap] ends, or 0 if there is no gap.
	gapEnd int64
	// firstArrival is when the batch's first change arrived from the source.
	firstArrival time.Time
	// sent holds the batches in flight, oldest first.
	sent []sentBatch
	// sentTTLs holds the destination's leases. Their TTLs are 0 unless this batch has sent them.
	sentTTLs map[int64]int64
	// usedLeases holds the leases that keys were attached to since the last check of the leases.
	usedLeases map[int64]bool
	// unknownLeases holds the leases of next whose TTLs the source has yet to tell.
	unknownLeases []int64
	// ttls maps lease IDs to the TTLs found in the snapshot.
	ttls map[int64]int64
}

func newBatch(m *migration, stream grpc.BidiStreamingClient[migrationpb.MirrorRequest, migrationpb.MirrorResponse], head int64) *batch {
	b := &batch{
		m: m, stream: stream, lastAdded: head, lastAcked: head,
		sentTTLs: map[int64]int64{}, usedLeases: map[int64]bool{}, ttls: map[int64]int64{},
	}
	b.begin()
	return b
}

func (b *batch) begin() {
	b.next = &migrationpb.MirrorRequest{ClusterId: b.m.source.ClusterId, After: b.lastAdded}
	b.size = 0
	b.firstArrival = time.Time{}
}

// add appends a change to the batch. It may first send earlier revisions to the destination.
func (b *batch) add(revision, sub int64, kv *mvccpb.KeyValue, deleted bool, arrival time.Time) error {
	if revision <= b.lastAcked {
		return nil // The destination already has this revision.
	}
	if revision < b.lastAdded {
		return fmt.Errorf("the source sent revisions out of order: %d after %d", revision, b.lastAdded)
	}
	if revision > b.lastAdded {
		if err := b.startRevision(revision); err != nil {
			return err
		}
	}
	c := &migrationpb.Change{Sub: sub, Key: kv.Key, Deleted: deleted}
	if !deleted {
		c.Value = kv.Value
		c.CreateRevision = kv.CreateRevision
		c.Version = kv.Version
		c.Lease = kv.Lease
		b.needLease(kv.Lease)
	}
	if b.firstArrival.IsZero() {
		b.firstArrival = arrival
	}
	last := b.next.Revisions[len(b.next.Revisions)-1]
	last.Changes = append(last.Changes, c)
	b.m.witnesses.add(revision, kv, deleted)
	b.nextFreeSub = sub + 1
	b.size += changeBytes + len(kv.Key) + len(kv.Value)
	return nil
}

// nextSub returns the next free sub-revision of a revision.
func (b *batch) nextSub(revision int64) int64 {
	if revision != b.lastAdded {
		return 0
	}
	return b.nextFreeSub
}

// startRevision starts a new revision in the batch. If the batch is full, it is flushed first.
func (b *batch) startRevision(revision int64) error {
	if b.size >= batchBytes {
		if err := b.flush(); err != nil {
			return err
		}
	}
	b.lastAdded = revision
	b.nextFreeSub = 0
	b.next.Revisions = append(b.next.Revisions, &migrationpb.Revision{Revision: revision})
	b.size += changeBytes
	return nil
}

// flush sends the batch. If too many batches are in flight, it waits for an acknowledgement.
func (b *batch) flush() error {
	if n := b.next; len(n.Grants)+len(n.Revisions)+len(n.Revokes) == 0 && n.CompactRevision == 0 {
		return nil
	}
	b.lookUpLeases()
	// The revisions in a [gap] are incomplete. Compact them, so that clients cannot read them.
	if upTo := min(b.lastAdded, b.gapEnd); upTo > b.m.sentCompacted {
		b.next.CompactRevision = upTo
		b.m.sentCompacted = upTo
	}
	b.sent = append(b.sent, sentBatch{firstArrival: b.firstArrival, lastRevision: b.lastAdded})
	for _, r := range split(b.next) {
		if err := b.stream.Send(r); err != nil {
			return b.receive(err)
		}
	}
	b.begin()
	if len(b.sent) < maxUnacked {
		return nil
	}
	return b.receive(nil)
}

// drain flushes the batch and waits until the destination has acknowledged everything.
func (b *batch) drain() error {
	if err := b.flush(); err != nil {
		return err
	}
	for len(b.sent) > 0 {
		if err := b.receive(nil); err != nil {
			return err
		}
	}
	return nil
}

// receive reads one acknowledgment from the destination. If sendErr is not nil, receive instead reads until Recv fails,
// because gRPC reports the cause of a failed Send through Recv.
func (b *batch) receive(sendErr error) error {
	for {
		r, err := b.stream.Recv()
		// Check whether the destination refused a batch as too large. Match only the word "batch", because the rest of
		// the message differs between releases.
		if status.Code(err) == codes.ResourceExhausted && strings.Contains(err.Error(), "batch") {
			// An oversized revision is always the last one in its batch: it fills the batch, and a full batch takes no
			// more revisions.
			revision := b.sent[0].lastRevision
			return fmt.Errorf("source revision %d: %w; if that revision deletes many keys, compact the source at "+
				"revision %d or later (etcdctl compact --physical), then run this command again; "+
				"the destination reported: %w",
				revision, errTooLarge, revision+spreadRevisions, err)
		}
		if err != nil {
			return err
		}
		b.lastAcked = max(b.lastAcked, r.Revision)
		if arrival := b.sent[0].firstArrival; !arrival.IsZero() {
			b.m.lag = b.m.cfg.Clock.Since(arrival)
		}
		b.sent = b.sent[1:]
		if sendErr == nil {
			return nil
		}
	}
}

// split divides a request into messages of about messageBytes.
func split(r *migrationpb.MirrorRequest) []*migrationpb.MirrorRequest {
	revisions := r.Revisions
	r.Revisions = nil
	all := []*migrationpb.MirrorRequest{r}
	last := r
	size := changeBytes * (len(r.Grants) + len(r.Revokes))
	for _, rev := range revisions {
		to := &migrationpb.Revision{Revision: rev.Revision}
		last.Revisions = append(last.Revisions, to)
		size += changeBytes
		for _, c := range rev.Changes {
			n := changeBytes + len(c.Key) + len(c.Value)
			if size > 0 && size+n > messageBytes {
				last.More = true
				to = &migrationpb.Revision{Revision: rev.Revision}
				last = &migrationpb.MirrorRequest{Revisions: []*migrationpb.Revision{to}}
				size = 0
				all = append(all, last)
			}
			to.Changes = append(to.Changes, c)
			size += n
		}
	}
	return all
}
