package crash_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
)

const (
	// These constants limit how many revisions, hashes and leases are checked after each kill.
	randomRevisions  = 3
	lastHashes       = 20
	maxLeasesChecked = 20

	// spreadSeconds is how far a lease's TTL may exceed the granted TTL after a restart. Like etcd, a restarted server
	// extends some leases to spread out their expiry.
	spreadSeconds = 60
)

// verify compares the restarted server with the ledger. It also reads the server's states and events again, for the
// checker. No writer runs, but leases may expire meanwhile.
func (s *session) verify(t *testing.T) {
	t.Helper()
	upTo := s.ledger.runs[len(s.ledger.runs)-1].FirstRev
	s.awaitWatchers(t, upTo)
	if s.hasViolation() {
		return
	}
	c := newClient("a client after a restart", s.ledger, s.conn)
	for _, verify := range []func(context.Context, *client, int64) error{
		s.verifyHistory, s.verifyStates, s.verifyCompacted, s.verifyHashes, s.verifyLeases,
	} {
		if err := verify(t.Context(), c, upTo); err != nil {
			s.Violation("%v", err)
		}
	}
	s.stats.verified++
}

// awaitWatchers waits until all watchers have reached revision upTo.
func (s *session) awaitWatchers(t *testing.T, upTo int64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), requestTimeout)
	defer cancel()
	for _, w := range s.watches {
		if err := w.Wait(ctx, upTo); err != nil {
			s.Violation("%v", err)
			return
		}
	}
}

// verifyHistory watches all uncompacted revisions again. It also finds out at which revision the server is compacted.
func (s *session) verifyHistory(ctx context.Context, c *client, upTo int64) error {
	from := s.ledger.compactedAtLeast()
	err := c.replay(ctx, max(from, 1), upTo)
	if compacted, ok := errors.AsType[errCompacted](err); ok { // An unacknowledged compaction has taken effect.
		from = compacted.rev
		err = c.replay(ctx, from, upTo)
	}
	if err != nil {
		return fmt.Errorf("reading history again from revision %d: %w", from, err)
	}
	s.stats.replayed += int(upTo - max(from, 1))
	return s.ledger.settleCompactions(from)
}

// verifyStates lists all keys at revision upTo and at some older revisions.
func (s *session) verifyStates(ctx context.Context, c *client, upTo int64) error {
	low := max(s.ledger.compactedAtLeast(), checker.FirstRevision-1)
	revisions := []int64{low, upTo}
	for range randomRevisions {
		revisions = append(revisions, low+s.random.Int64N(upTo-low+1))
	}
	for _, rev := range revisions {
		if _, err := c.listAll(ctx, rev); err != nil {
			return err
		}
	}
	return nil
}

// verifyCompacted checks that the server refuses requests for compacted revisions.
func (s *session) verifyCompacted(ctx context.Context, c *client, _ int64) error {
	at := s.ledger.compactedAtLeast()
	if at < checker.FirstRevision {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, err := c.kv.Range(ctx, &pb.RangeRequest{Key: []byte(root), Revision: at - 1})
	if status.Code(err) != codes.OutOfRange || !strings.Contains(err.Error(), "compacted") {
		return fmt.Errorf("a get at revision %d must fail after a compaction at %d, but returned %v, %w", at-1, at, r, err)
	}
	err = c.replay(ctx, at-1, at)
	if want := (errCompacted{at}); !errors.Is(err, want) {
		return fmt.Errorf("a watch from revision %d ends with %w, want %w", at-1, err, want)
	}
	return nil
}

// verifyHashes compares HashKV with its earlier results. A hash depends on the compacted revision, so only hashes with
// equal compacted revisions are compared.
func (s *session) verifyHashes(ctx context.Context, c *client, upTo int64) error {
	first, err := c.hash(ctx, upTo)
	if err != nil {
		return fmt.Errorf("HashKV up to %d: %w", upTo, err)
	}
	if at := s.ledger.compactedAtLeast(); first.compacted != at && (at > 0 || first.compacted > 0) {
		s.Violation("HashKV reports compacted revision %d, want %d", first.compacted, at)
	}
	s.ledger.hashes = append(s.ledger.hashes, first)
	before := s.ledger.hashes[max(0, len(s.ledger.hashes)-lastHashes):]
	for _, was := range before {
		if was.rev < first.compacted || was.compacted != first.compacted {
			continue
		}
		is, err := c.hash(ctx, was.rev)
		switch {
		case err != nil:
			return fmt.Errorf("HashKV up to %d: %w", was.rev, err)
		case is != was:
			s.Violation("HashKV was %+v, and is %+v", was, is)
		}
		s.stats.hashes++
	}
	return nil
}

// verifyLeases checks that no revoked or unknown lease exists, and that no long-lived lease has been lost.
func (s *session) verifyLeases(ctx context.Context, c *client, upTo int64) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, err := c.lease.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	if err != nil {
		return err
	}
	there := map[int64]bool{}
	for _, l := range r.Leases {
		there[l.ID] = true
		if known := s.ledger.leases[l.ID]; known == nil || known.revoked {
			s.Violation("lease %d exists, but was revoked or never requested: %+v", l.ID, known)
		}
	}
	var alive []*lease
	for _, id := range slices.Sorted(maps.Keys(s.ledger.leases)) {
		l := s.ledger.leases[id]
		if !l.granted || l.revoking || l.short() {
			continue
		}
		if !there[id] {
			s.Violation("lease %+v is missing", *l)
		}
		alive = append(alive, l)
	}
	list, err := c.listAll(ctx, upTo)
	if err != nil {
		return err
	}
	s.random.Shuffle(len(alive), func(i, j int) { alive[i], alive[j] = alive[j], alive[i] })
	for _, l := range alive[:min(maxLeasesChecked, len(alive))] {
		if err := s.verifyLease(ctx, c, l, list.Parts[0].Items); err != nil {
			return err
		}
	}
	return nil
}

// verifyLease checks a long-lived lease. Its TTL must be in range, and its keys must be those that name it in
// the list of all keys.
func (s *session) verifyLease(ctx context.Context, c *client, l *lease, list []checker.ItemHandle) error {
	r, err := c.lease.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: l.id, Keys: true})
	if err != nil {
		return fmt.Errorf("lease %d: %w", l.id, err)
	}
	var want, got []string
	for _, i := range list {
		if i.Value().Lease == l.id {
			want = append(want, i.Value().Key)
		}
	}
	for _, key := range r.Keys {
		got = append(got, string(key))
	}
	slices.Sort(got)
	if !slices.Equal(want, got) {
		s.Violation("lease %d has the keys %q, want %q", l.id, got, want)
	}
	if r.GrantedTTL != l.ttl || r.TTL <= 0 || r.TTL > l.ttl+spreadSeconds {
		s.Violation("lease %d has %d of %d s left, it was granted for %d s", l.id, r.TTL, r.GrantedTTL, l.ttl)
	}
	s.stats.leases++
	return c.keepAlive(ctx, l)
}
