package lease

import (
	"cmp"
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// MaxTTL is the longest TTL that can be granted, in seconds, as in etcd.
const MaxTTL = 9_000_000_000

var (
	// ErrNotFound means that the lease does not exist.
	ErrNotFound = errors.New("lease not found")
	// ErrExists means that a lease cannot be granted because its ID is taken.
	ErrExists = errors.New("lease already exists")
	// ErrTTLTooLarge means that the requested TTL exceeds MaxTTL.
	ErrTTLTooLarge = errors.New("too large lease TTL")
	// ErrNotPrimary means that this member is not the primary (core's leader). The request had no effect, and may be
	// retried at the primary.
	ErrNotPrimary = errors.New("not a primary lessor")
)

const (
	defaultCheckpointInterval = 5 * time.Minute
	defaultRetryInterval      = 500 * time.Millisecond
	// defaultMaxExpiriesPerSecond limits the rate at which leases expire after a leader change. The value is the same
	// as in etcd.
	defaultMaxExpiriesPerSecond = 750
	// maxCheckpointsPerSecond bounds the rate of the lease checkpoints that [Lessor.Promote] schedules after a leader
	// change.
	maxCheckpointsPerSecond = 1000
	// Checkpoint times are rounded up to a multiple of checkpointGrain, so that leases of nearly the same age share a
	// log entry.
	checkpointGrain = time.Second
)

// forever is a time that never comes. Members other than the primary use it as the expiry time of every lease.
const forever = time.Duration(math.MaxInt64)

// Config configures a Lessor. Every field has a usable zero value.
type Config struct {
	// Clock defaults to the system clock.
	Clock clock.Clock
	// CheckpointInterval is how often a lease's remaining time is saved in the raft log. A lease that will expire
	// within one interval gets no checkpoint.
	CheckpointInterval time.Duration
	// RetryInterval is the delay before a failed revocation or checkpoint is retried.
	RetryInterval time.Duration
	// MaxExpiriesPerSecond limits the rate at which leases are scheduled to expire after a leader change.
	MaxExpiriesPerSecond int
	// MaxSilence is how long leases age after a call of [Lessor.Serving]. With 0 they always age.
	MaxSilence time.Duration
	// Registerer, if set, registers the metrics.
	Registerer prometheus.Registerer
}

// MinTTL returns etcd's minimum TTL, in seconds. A shorter lease could expire during an election.
func MinTTL(tick time.Duration, electionTicks int) int64 {
	return int64(math.Ceil((time.Duration(3*electionTicks/2) * tick).Seconds()))
}

// GrantTTL returns the requested ttl, raised to at least minTTL. It returns ErrTTLTooLarge if ttl exceeds MaxTTL.
func GrantTTL(ttl, minTTL int64) (int64, error) {
	if ttl > MaxTTL {
		return 0, ErrTTLTooLarge
	}
	return max(ttl, minTTL), nil
}

// Lessor is one member's view of all leases.
type Lessor struct {
	base    time.Time // the clock is read as the duration since base
	cfg     Config
	metrics metrics
	// wake is signaled to interrupt Wait if new work is due earlier than Wait's timer. The channel has a buffer of one.
	wake chan struct{}

	// mu guards the fields below and every lease. While mu is held, only the clock's lock may be taken.
	mu      sync.RWMutex
	primary bool
	// paused is set while the expiry of leases is suspended (see [Lessor.Pause]).
	paused bool
	// countdown is the time by which leases age.
	countdown countdown
	leases    map[int64]*lease
	// queues holds the scheduled expiries and checkpoints. The queues are empty unless this member is the primary.
	queues [numQueues]queue
	// revoking is the number of leases that [Lessor.Expired] has returned and that are not revoked yet.
	revoking int
	// waiting holds, by lease ID, the channels on which Renew waits for a revocation or checkpoint.
	waiting map[int64]chan struct{}
	// timerDeadline is when the timer in [Lessor.Wait] fires, as a time of the countdown.
	timerDeadline time.Duration
}

// lease holds the state of one lease. The struct is kept to 64 bytes, because there may be millions of leases.
type lease struct {
	id  int64
	ttl int64 // seconds
	// remaining is the time left at the last checkpoint, in seconds, or 0 if there is no checkpoint.
	remaining int64
	// due holds two times: when the lease expires, and when its next checkpoint is due. The expiry time remains set
	// after the lease has expired.
	due [numQueues]time.Duration
	// pos is the lease's index in each queue.
	// Invariant: pos[q] < 0, or queues[q].items[pos[q]] is the lease.
	pos [numQueues]int32
	// revoking is set once [Lessor.Expired] has returned the lease.
	//
	// Invariant: while this flag is set, this member is the primary, and no checkpoint is scheduled for the lease.
	revoking bool
	// checkpointing is set while a checkpoint of the lease's remaining time is in flight, from DueCheckpoints until
	// CheckpointDone.
	checkpointing bool
	// checkpointUncertain is set if writing a checkpoint of the lease's remaining time returned an error. Raft may
	// still commit that checkpoint.
	checkpointUncertain bool
}

// effectiveTTL returns the seconds that the lease has left when a new primary takes over.
func (l *lease) effectiveTTL() int64 {
	if l.remaining > 0 {
		return l.remaining
	}
	return l.ttl
}

// New returns a Lessor that has no leases and is not the primary.
func New(cfg Config) *Lessor {
	if cfg.Clock == nil {
		cfg.Clock = clock.Real{}
	}
	cfg.CheckpointInterval = cmp.Or(cfg.CheckpointInterval, defaultCheckpointInterval)
	cfg.RetryInterval = cmp.Or(cfg.RetryInterval, defaultRetryInterval)
	cfg.MaxExpiriesPerSecond = cmp.Or(cfg.MaxExpiriesPerSecond, defaultMaxExpiriesPerSecond)
	le := &Lessor{
		base:          cfg.Clock.Now(),
		cfg:           cfg,
		wake:          make(chan struct{}, 1),
		leases:        map[int64]*lease{},
		waiting:       map[int64]chan struct{}{},
		countdown:     countdown{stopsAt: cmp.Or(cfg.MaxSilence, forever)},
		timerDeadline: forever,
	}
	for q := range le.queues {
		le.queues[q].kind = q
	}
	le.metrics = newMetrics(cfg.Registerer, le)
	return le
}

// Granted applies a lease grant from the log. If a lease with the same ID exists, the new lease replaces it.
func (le *Lessor) Granted(id, ttl int64) {
	le.metrics.granted.Inc()
	le.metrics.ttl.Observe(float64(ttl))
	le.Load(id, ttl, 0)
}

// Load adds a lease from the store. The last argument is the number of seconds left at the lease's last checkpoint, or
// 0 if there is no checkpoint.
func (le *Lessor) Load(id, ttl, remaining int64) {
	le.mu.Lock()
	defer le.mu.Unlock()
	if old := le.leases[id]; old != nil {
		le.dropLocked(old)
	}
	l := &lease{id: id, ttl: ttl, remaining: remaining}
	for q := range numQueues {
		l.due[q] = forever
		l.pos[q] = -1
	}
	le.leases[id] = l
	if le.primary {
		now := le.now()
		le.expireAtLocked(l, saturatingAdd(now, seconds(l.effectiveTTL())))
		le.planCheckpointLocked(l, now)
	}
}

// Revoked removes a lease whose revocation has been committed. Any blocked Renew calls for it return ErrNotFound.
func (le *Lessor) Revoked(id int64) {
	le.mu.Lock()
	defer le.mu.Unlock()
	l := le.leases[id]
	if l == nil {
		return
	}
	if l.revoking {
		le.metrics.expired.Inc()
	}
	le.metrics.revoked.Inc()
	le.dropLocked(l)
	delete(le.leases, id)
}

// Checkpointed applies a checkpoint from the log. The last argument is the number of seconds that the lease has left. A
// value of 0 clears the checkpoint, as the last step of a renewal. Other values do not change the lease's expiry time.
func (le *Lessor) Checkpointed(id, remaining int64) {
	le.mu.Lock()
	defer le.mu.Unlock()
	l := le.leases[id]
	if l == nil {
		return
	}
	if remaining == 0 && l.remaining > 0 && le.primary && !l.revoking {
		// Renew again, because a promotion after [Lessor.Renew] may have restarted the lease from the old checkpoint.
		le.renewLocked(l)
	}
	l.remaining = remaining
	l.checkpointUncertain = false
}

// Exists reports whether a lease with the given ID exists.
func (le *Lessor) Exists(id int64) bool {
	_, ok := le.TTL(id)
	return ok
}

// TTL returns the TTL with which the lease was granted. It works on any member.
func (le *Lessor) TTL(id int64) (ttl int64, ok bool) {
	le.mu.RLock()
	defer le.mu.RUnlock()
	if l := le.leases[id]; l != nil {
		return l.ttl, true
	}
	return 0, false
}

// TimeToLive returns a lease's granted TTL and its remaining time in whole seconds. An expired lease has 0 left.
func (le *Lessor) TimeToLive(id int64) (granted, remaining int64, err error) {
	le.mu.RLock()
	defer le.mu.RUnlock()
	l := le.leases[id]
	switch {
	case !le.primary:
		return 0, 0, ErrNotPrimary
	case l == nil:
		return 0, 0, ErrNotFound
	case le.paused && !l.revoking:
		remaining = l.effectiveTTL()
	case !l.revoking:
		remaining = max(0, int64((l.due[byExpiry]-le.now())/time.Second))
	}
	return l.ttl, remaining, nil
}

// Len returns the number of leases.
func (le *Lessor) Len() int {
	le.mu.RLock()
	defer le.mu.RUnlock()
	return len(le.leases)
}

// Leases returns the IDs of all leases. The primary sorts them by expiry, as in etcd. Other members sort them by ID.
func (le *Lessor) Leases() []int64 {
	le.mu.RLock()
	all := make([]entry, 0, len(le.leases))
	for id, l := range le.leases {
		all = append(all, entry{l.due[byExpiry], id, l})
	}
	le.mu.RUnlock()
	sortEntries(all)
	ids := make([]int64, len(all))
	for i, e := range all {
		ids[i] = e.id
	}
	return ids
}

// entry holds a copy of a lease's sort key, so that sorting a million leases needs no pointer chasing.
type entry struct {
	due   time.Duration
	id    int64
	lease *lease
}

func sortEntries(all []entry) {
	slices.SortFunc(all, func(a, b entry) int {
		if a.due != b.due {
			return cmp.Compare(a.due, b.due)
		}
		return cmp.Compare(a.id, b.id)
	})
}

// dropLocked cancels l's scheduled expiry and checkpoint, and wakes the Renew calls that wait on l. It does not delete
// l from le.leases.
func (le *Lessor) dropLocked(l *lease) {
	for q := range le.queues {
		le.queues[q].remove(l)
	}
	if l.revoking {
		l.revoking = false
		le.revoking--
	}
	le.wakeRenewalsLocked(l.id)
}

func seconds(n int64) time.Duration {
	if n > int64(forever/time.Second) {
		return forever
	}
	return time.Duration(max(n, 0)) * time.Second
}

// ceilSeconds rounds d up to whole seconds. It divides first, because adding to d could overflow.
func ceilSeconds(d time.Duration) int64 {
	n := int64(d / time.Second)
	if d%time.Second > 0 {
		n++
	}
	return n
}

// saturatingAdd returns the sum of t and ds. If the sum overflows, the result is the constant [forever].
// REQUIRES: no argument is negative.
func saturatingAdd(t time.Duration, ds ...time.Duration) time.Duration {
	for _, d := range ds {
		if t > forever-d {
			return forever
		}
		t += d
	}
	return t
}
