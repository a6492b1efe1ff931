package lease

import (
	"cmp"
	"errors"
	"flag"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
)

var seed = flag.Uint64("seed", 0, "seed of TestModel; 0 is a new one each time")

// model is a simple Lessor that scans all leases instead of using queues. It also tracks the durable state that a new
// primary starts from.
type model struct {
	cfg     Config
	now     time.Duration
	primary bool
	leases  map[int64]*modelLease
}

type modelLease struct {
	ttl, remaining                        int64
	expiry                                time.Duration
	expired                               bool          // Expired has returned this lease
	retry                                 time.Duration // time of the next attempt to revoke; infinite during an attempt
	checkpoint                            time.Duration // when the next checkpoint is due; forever if none is scheduled
	checkpointInFlight, checkpointUnknown bool
	// minExpiry is the earliest time at which the lease may expire, given its last acknowledged renewal.
	minExpiry time.Duration
}

func (l *modelLease) effectiveTTL() int64 {
	if l.remaining > 0 {
		return l.remaining
	}
	return l.ttl
}

func (m *model) scheduleCheckpoint(l *modelLease) {
	if l.expiry-m.now > m.cfg.CheckpointInterval {
		l.checkpoint = (m.now + m.cfg.CheckpointInterval + time.Second - 1).Truncate(time.Second)
	}
}

func (m *model) grant(id, ttl, remaining int64) {
	l := &modelLease{ttl: ttl, remaining: remaining, expiry: forever, retry: forever, checkpoint: forever}
	m.leases[id] = l
	if m.primary {
		l.expiry = m.now + time.Duration(l.effectiveTTL())*time.Second
		m.scheduleCheckpoint(l)
	}
	l.minExpiry = m.now + time.Duration(l.effectiveTTL())*time.Second
}

// due returns the time at which Expired should return the lease.
func (l *modelLease) due() time.Duration {
	if l.expired {
		return l.retry
	}
	return l.expiry
}

func (m *model) expired(limit int) []int64 {
	var ids []int64
	for id, l := range m.leases {
		if m.primary && l.due() <= m.now {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b int64) int {
		return cmp.Or(cmp.Compare(m.leases[a].due(), m.leases[b].due()), cmp.Compare(a, b))
	})
	if limit == 0 || len(ids) == 0 {
		return nil
	}
	ids = ids[:min(limit, len(ids))]
	for _, id := range ids {
		l := m.leases[id]
		l.expired = true
		l.retry = forever
		l.checkpoint = forever
	}
	return ids
}

func (m *model) dueCheckpoints() []Remaining {
	var ids []int64
	for id, l := range m.leases {
		if l.checkpoint <= m.now {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b int64) int {
		return cmp.Or(cmp.Compare(m.leases[a].checkpoint, m.leases[b].checkpoint), cmp.Compare(a, b))
	})
	var out []Remaining
	for _, id := range ids {
		l := m.leases[id]
		l.checkpoint = forever
		left := int64((l.expiry - m.now + time.Second - 1) / time.Second)
		switch {
		case left <= 0:
		case left >= l.effectiveTTL():
			m.scheduleCheckpoint(l)
		default:
			l.checkpointInFlight = true
			out = append(out, Remaining{id, left})
		}
	}
	return out
}

func (m *model) next() time.Duration {
	next := forever
	for _, l := range m.leases {
		if m.primary {
			next = min(next, l.due(), l.checkpoint)
		}
	}
	return next
}

func (m *model) demote() {
	m.primary = false
	for _, l := range m.leases {
		l.expiry = forever
		l.retry = forever
		l.checkpoint = forever
		l.expired = false
		l.checkpointInFlight = false
		l.checkpointUnknown = false
	}
}

// TestModel applies the same random operations to a Lessor and to the model. It also checks that no lease expires
// early, even across changes of the primary.
func TestModel(t *testing.T) {
	runs := 50
	if testing.Short() {
		runs = 10
	}
	for i := range runs {
		s := *seed
		if s == 0 {
			s = seeds.First() + uint64(i)
		}
		if !runModel(t, s) {
			return
		}
		if *seed != 0 {
			return
		}
	}
}

func runModel(t *testing.T, seed uint64) bool {
	t.Helper()
	defer func() {
		if t.Failed() {
			t.Logf("again: go test ./storage/lease -run TestModel -seed %d", seed)
		}
	}()
	rng := rand.New(rand.NewPCG(seed, 0))
	clk := clock.NewManual(time.Unix(0, 0))
	cfg := Config{
		Clock:              clk,
		CheckpointInterval: 20 * time.Second,
		RetryInterval:      700 * time.Millisecond,
		// Disable the spreading of expiries, which TestScripts covers.
		MaxExpiriesPerSecond: 1 << 20,
	}
	le := New(cfg)
	m := &model{cfg: cfg, leases: map[int64]*modelLease{}}
	var batch []Remaining // the checkpoint in flight

	// settle completes the checkpoint in flight. A checkpoint may be applied even if it is reported as failed. In that
	// case it is applied before any later proposal.
	settle := func(failed, applied bool) {
		if batch == nil {
			return
		}
		for _, r := range batch {
			if l := m.leases[r.ID]; l != nil && applied {
				l.remaining = r.Seconds
				le.Checkpointed(r.ID, r.Seconds)
				l.checkpointUnknown = false
			}
		}
		var err error
		if failed {
			err = errors.New("no leader")
		}
		le.CheckpointDone(batch, err)
		for _, r := range batch {
			l := m.leases[r.ID]
			if l == nil || !l.checkpointInFlight {
				continue
			}
			l.checkpointInFlight = false
			switch {
			case l.expired:
			case failed:
				l.checkpointUnknown = true
				l.checkpoint = m.now + cfg.RetryInterval
			default:
				m.scheduleCheckpoint(l)
			}
		}
		batch = nil
	}

	for step := range 400 {
		id := int64(rng.IntN(12))
		l := m.leases[id]
		switch op := rng.IntN(100); {
		case op < 15: // Time passes, sometimes exactly to the next deadline.
			d := time.Duration(rng.Int64N(int64(8 * time.Second)))
			if next := m.next(); rng.IntN(2) == 0 && next != forever {
				d = max(0, next-m.now)
			}
			clk.Advance(d)
			m.now += d

		case op < 30:
			// Grant a lease, unless a checkpoint for the same ID is pending, because the new lease would inherit that
			// checkpoint. In production this race is unlikely, since checkpoints are proposed without delay.
			if l == nil && !slices.ContainsFunc(batch, func(r Remaining) bool { return r.ID == id }) {
				ttl := 1 + rng.Int64N(60)
				le.Granted(id, ttl)
				m.grant(id, ttl, 0)
			}

		case op < 35: // A client revokes the lease.
			if !slices.ContainsFunc(batch, func(r Remaining) bool { return r.ID == id }) {
				le.Revoked(id)
				delete(m.leases, id)
			}

		case op < 65:
			ttl, reset, wait, err := le.renew(id)
			switch {
			case !m.primary:
				require.ErrorIs(t, err, ErrNotPrimary)
			case l == nil:
				require.ErrorIs(t, err, ErrNotFound)
			case l.expired:
				require.NotNil(t, wait)
			default:
				l.expiry = m.now + time.Duration(l.ttl)*time.Second
				if l.checkpointInFlight {
					require.NotNil(t, wait)
					break
				}
				if l.checkpoint == forever {
					m.scheduleCheckpoint(l)
				}
				require.NoError(t, err)
				require.Nil(t, wait)
				require.Equal(t, l.ttl, ttl)
				require.Equal(t, l.remaining > 0 || l.checkpointUnknown, reset)
				// If reset is true, the caller must clear the lease's checkpoint. One time in three, the test pretends
				// that clearing fails. The client then gets an error, so it is promised no new expiry time.
				if reset && rng.IntN(3) == 0 {
					break
				}
				if reset {
					le.Checkpointed(id, 0)
					l.remaining = 0
					l.checkpointUnknown = false
				}
				l.minExpiry = l.expiry
			}

		case op < 75:
			limit := rng.IntN(4)
			ids := le.Expired(limit)
			require.Equal(t, m.expired(limit), ids)
			for _, id := range ids {
				require.LessOrEqual(t, m.leases[id].minExpiry, m.now, "lease %d expired before its TTL", id)
			}

		case op < 82: // A revocation succeeds or fails.
			if l != nil && l.expired {
				if rng.IntN(3) > 0 {
					le.Revoked(id)
					delete(m.leases, id)
				} else {
					le.RevokeFailed(id)
					if l.retry == forever {
						l.retry = m.now + cfg.RetryInterval
					}
				}
			}

		case op < 88:
			if batch == nil {
				batch = le.DueCheckpoints(100)
				require.Equal(t, m.dueCheckpoints(), batch)
			}

		case op < 95:
			failed := rng.IntN(3) == 0
			settle(failed, !failed || rng.IntN(2) == 0)

		case op < 97:
			// Finish any pending checkpoint first. In a real cluster, a checkpoint is either applied or lost by the
			// time a new primary starts.
			settle(true, rng.IntN(2) == 0)
			le.Demote()
			m.demote()

		default:
			settle(true, rng.IntN(2) == 0)
			extend := time.Duration(rng.Int64N(int64(3 * time.Second)))
			le.Promote(extend)
			m.demote()
			m.primary = true
			for _, l := range m.leases {
				l.expiry = m.now + time.Duration(l.effectiveTTL())*time.Second + extend
				m.scheduleCheckpoint(l)
			}
		}

		le.check(t)
		require.Equal(t, len(m.leases), le.Len())
		next, ok := le.nextDeadline()
		require.Equal(t, m.next() != forever, ok, "step %d", step)
		if ok {
			require.Equal(t, max(0, m.next()-m.now), next, "step %d", step)
		}
		for id, l := range m.leases {
			granted, remaining, err := le.TimeToLive(id)
			if !m.primary {
				require.ErrorIs(t, err, ErrNotPrimary)
				continue
			}
			require.NoError(t, err)
			require.Equal(t, l.ttl, granted)
			want := max(0, int64((l.expiry-m.now)/time.Second))
			if l.expired {
				want = 0
			}
			require.Equal(t, want, remaining, "step %d, lease %d", step, id)
		}
	}
	return !t.Failed()
}
