package migrate

import (
	"cmp"
	"context"
	"fmt"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

// leasesPerCheck is the number of leases whose TTLs a check asks for without a reason. A lease may have been revoked and
// granted again since the last one, and no event tells that.
const leasesPerCheck = 32

// followLeases grants and revokes leases at the destination to match the source. It copies the TTLs of the leases that are
// new or were used, and of a few others. With needsAllTTLs it copies all.
func (m *migration) followLeases(ctx context.Context, needsAllTTLs bool) error {
	dstLeases, err := m.dst.leases(ctx)
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	srcLeases, err := m.src.leases(ctx)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	var ids []int64
	others := 0
	for id := range srcLeases { // The order is random, so each lease has its turn.
		switch {
		case needsAllTTLs || !dstLeases[id] || m.batch.usedLeases[id]:
			ids = append(ids, id)
		case others < leasesPerCheck:
			others++
			ids = append(ids, id)
		}
	}
	ttls, err := m.src.ttls(ctx, ids)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	clear(m.batch.usedLeases)
	for i, id := range ids {
		if ttls[i] > 0 && (!dstLeases[id] || ttls[i] != m.batch.sentTTLs[id]) {
			m.batch.grant(id, ttls[i])
		}
		if err := m.batch.flushLeases(); err != nil {
			return err
		}
	}
	for id := range dstLeases {
		if !srcLeases[id] {
			m.batch.revoke(id)
		}
		if err := m.batch.flushLeases(); err != nil {
			return err
		}
	}
	return nil
}

// needLease queues a grant for the lease, unless the destination has it.
func (b *batch) needLease(id int64) {
	if id == 0 {
		return
	}
	if _, ok := b.sentTTLs[id]; ok {
		b.usedLeases[id] = true
		return
	}
	if ttl, ok := b.ttls[id]; ok {
		b.grant(id, ttl)
		return
	}
	b.sentTTLs[id] = 0
	b.unknownLeases = append(b.unknownLeases, id)
}

// lookUpLeases queues the grants of b.unknownLeases. It asks for all at once, because the source may be far away.
func (b *batch) lookUpLeases() {
	if len(b.unknownLeases) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(b.stream.Context(), answerTimeout)
	defer cancel()
	// These may be the last changes of a source that has died, so they must not wait for it. The next check asks again.
	ttls, err := b.m.src.ttls(ctx, b.unknownLeases)
	for i, id := range b.unknownLeases {
		b.grant(id, cmp.Or(ttls[i], endedLeaseTTL))
		b.usedLeases[id] = err != nil
	}
	b.unknownLeases = nil
}

func (b *batch) grant(id, ttl int64) {
	b.sentTTLs[id] = ttl
	b.next.Grants = append(b.next.Grants, &migrationpb.Lease{Id: id, Ttl: ttl})
}

// revoke queues the revocation of a lease that no longer exists at the source.
func (b *batch) revoke(id int64) {
	// Forget the lease, so that needLease grants it again if a later key uses it.
	delete(b.sentTTLs, id)
	delete(b.ttls, id)
	b.next.Revokes = append(b.next.Revokes, id)
}

// flushLeases sends the batch if its queued grants and revocations of leases fill one gRPC message. A batch can span
// several messages, but all grants and revocations must fit in the first.
func (b *batch) flushLeases() error {
	if changeBytes*(len(b.next.Grants)+len(b.next.Revokes)) < messageBytes {
		return nil
	}
	return b.flush()
}
