package outage

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// round is one run of the scenario in doc.go.
type round struct {
	*cluster
	roundStats
	rng    *rand.Rand
	ledger *ledger
	// killedEarly lists the members that were killed while the others kept running.
	killedEarly server.Cluster
	// isUpgrade is set if an older version has written the data directories.
	isUpgrade bool
	// lostKeys are the keys of acknowledged writes that are missing on at least one member.
	lostKeys map[string]bool
}

// secondSeed is the random generator's second seed. It was chosen because it quickly reproduces a known bug: the
// release at commit c6eac26 loses writes.
const secondSeed = 265

// runRound runs a round. The members start with oldProgram, and restart with newProgram after they are killed.
func runRound(t *testing.T, oldProgram, newProgram string, seed uint64) *roundStats {
	t.Helper()
	r := &round{
		cluster: newCluster(t, oldProgram), rng: rand.New(rand.NewPCG(seed, secondSeed)),
		ledger: &ledger{written: map[string]int64{}}, lostKeys: map[string]bool{},
	}
	// Vary the load, to vary how often the members save the commit index. A member saves that index when it writes
	// log entries, so a busy member saves it often, and an idle member seldom.
	loads := []load{{1, 300 * time.Millisecond}, {1, 150 * time.Millisecond}, {4, 150 * time.Millisecond}, {4, 0}}
	load := loads[r.rng.IntN(len(loads))]
	r.logf("%s form a cluster; clients: %d, pauses between writes: up to %v", r.members.Running(), load.clients, load.pause)
	stop := r.ledger.startWriters(t.Context(), r.clk, r.conns, seed, load)
	defer stop()
	r.awaitWrites(50)
	r.grow()
	r.killAll()
	stop()
	r.acknowledged = len(r.ledger.written)
	r.isUpgrade = oldProgram != newProgram
	for _, m := range r.members {
		m.Config().Binary = newProgram
	}
	r.restartAndVerify()
	r.lost = len(r.lostKeys)
	return &r.roundStats
}

// logf logs an event of the round, so that a failure can be understood.
func (r *round) logf(format string, args ...any) {
	r.t.Helper()
	r.t.Logf(format, args...)
}

// failAndCount reports a test error, and increments *count.
func (r *round) failAndCount(count *int, format string, args ...any) {
	r.t.Helper()
	*count++
	r.t.Errorf(format, args...)
}

// awaitWrites picks a random number below n, and waits until that many more writes are acknowledged.
func (r *round) awaitWrites(n int) {
	n = r.rng.IntN(n)
	select {
	case <-r.ledger.afterWrites(n):
	case <-r.clk.After(testTimeout):
		r.majorityTimeouts++
		r.t.Fatalf("with %s running, no writes are acknowledged", r.members.Running())
	}
}

// grow adds members one at a time. At the last membership change, it does one of these at random:
//   - It waits for more writes after the change.
//   - It returns right after the change.
//   - It kills all members during the change.
func (r *round) grow() {
	for i, m := range r.members[initialSize:] {
		ctx, cancel := context.WithTimeout(r.t.Context(), 2*testTimeout)
		defer cancel()
		learner, now := r.rng.IntN(2) == 0, r.voters[0]
		with := append(slices.Clone(now), m)
		isLast := initialSize+i+1 == finalSize
		amid := isLast && r.rng.IntN(4) == 0
		with.SetInitialCluster()
		admin, id := r.conns[:len(now)], uint64(0)
		if learner {
			require.NoError(r.t, admin.Add(ctx, m.PeerURL(), true))
			var err error
			id, _, err = admin.Find(ctx, m.Name(), m.PeerURL())
			require.NoError(r.t, err)
			require.NoError(r.t, m.Restart(ctx))
			r.awaitWrites(20)
		}
		change := func(ctx context.Context) error {
			if learner {
				return admin.Promote(ctx, id)
			}
			return admin.Add(ctx, m.PeerURL(), false)
		}
		if amid {
			r.killDuringChange(ctx, change, now, with)
			return
		}
		require.NoError(r.t, change(ctx))
		r.voters = []server.Cluster{with}
		how := "is added"
		if learner {
			how = "is added as a learner and promoted"
		}
		r.logf("%s %s, after %d writes", m.Name(), how, r.ackedWrites())
		if !learner {
			require.NoError(r.t, m.Restart(ctx))
		}
		if !isLast || r.rng.IntN(2) == 0 {
			r.awaitWrites(50)
		}
	}
}

// killDuringChange starts a membership change, and kills all members while it is in progress.
func (r *round) killDuringChange(ctx context.Context, change func(context.Context) error, oldVoters, newVoters server.Cluster) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	changed := make(chan error, 1)
	go func() { changed <- change(ctx) }()
	r.awaitWrites(5)
	r.killNow(r.members.Running())
	cancel()
	r.voters = []server.Cluster{oldVoters, newVoters}
	if <-changed == nil {
		r.voters = r.voters[1:]
	}
	r.logf("%s was becoming a voter; change acknowledged: %t", newVoters[len(newVoters)-1].Name(), len(r.voters) == 1)
}

func (r *round) ackedWrites() int {
	r.ledger.mu.Lock()
	defer r.ledger.mu.Unlock()
	return len(r.ledger.written)
}

func (r *round) killNow(members server.Cluster) {
	r.logf("%s: kill -9, after %d writes", members, r.ackedWrites())
	require.NoError(r.t, members.Kill())
	r.kills += len(members)
}

// killAll kills all running members. Sometimes it first kills only a minority, and lets the remaining members
// accept more writes.
func (r *round) killAll() {
	running := r.members.Running()
	if len(running) == 0 {
		return
	}
	switch r.rng.IntN(4) {
	case 1:
		r.killedEarly = server.Cluster{running[r.rng.IntN(len(running))]}
	case 2, 3:
		// Kill some of the original members early, but spare the leader. The aim is to restart members whose state on
		// disk predates all membership changes.
		for _, m := range running[:initialSize] {
			if leads, _ := r.metricIsOne(r.t.Context(), m, "etcd_server_is_leader"); !leads && len(r.killedEarly) < initialSize-1 {
				r.killedEarly = append(r.killedEarly, m)
			}
		}
	}
	if !r.isMajority(running.Without(r.killedEarly...)) {
		r.killedEarly = nil
	}
	if len(r.killedEarly) > 0 {
		r.killNow(r.killedEarly)
		r.awaitWrites(100)
	}
	r.killNow(r.members.Running())
}

// restartAndVerify restarts members, and checks their answers.
func (r *round) restartAndVerify() {
	// Leave out members that were never started: they cannot join without a running cluster.
	order := slices.DeleteFunc(slices.Clone(r.members), func(m *server.Server) bool { return !m.HasStarted() })
	r.rng.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	if r.rng.IntN(4) > 0 {
		late := order.Without(r.killedEarly...)
		order = append(order.Without(late...), late...)
	}
	few, enough := 0, 1
	for few+1 < len(order) && r.isMinority(order[:few+1]) {
		few++
	}
	for enough < len(order) && !r.isMajority(order[:enough]) {
		enough++
	}
	if len(r.killedEarly) > 1 || r.rng.IntN(3) > 0 {
		r.start(order[:few], "a minority")
		r.requireNoLeader(order[:few])
	} else {
		few = 0
		enough += r.rng.IntN(len(order) - enough + 1)
	}
	if r.isUpgrade {
		// Start all members, because a majority of the current voters might not be enough. Data written by the older
		// release (c6eac26) can make a member restart with the previous set of voters.
		enough = len(order)
	}
	r.start(order[few:enough], "now a majority")
	if !r.verifyMajority(order[:enough]) {
		return
	}
	rest := order[enough:]
	if r.rng.IntN(2) == 0 {
		rest = rest[:r.rng.IntN(len(rest)+1)]
	}
	if len(rest) == 0 {
		return
	}
	r.start(rest, "further members")
	r.verifyMajority(r.members.Running())
}

// start starts members that were killed.
func (r *round) start(members server.Cluster, what string) {
	require.NoError(r.t, members.StartAsync())
	r.logf("restarted %s (%s)", members, what)
}

// requireNoLeader requires that a minority has no leader and answers no request.
func (r *round) requireNoLeader(some server.Cluster) {
	ctx, cancel := context.WithTimeout(r.t.Context(), testTimeout)
	defer cancel()
	for _, m := range some {
		for ok := false; !ok; _, ok = r.metricIsOne(ctx, m, hasLeaderMetric) {
			select {
			case <-r.clk.After(pollInterval):
			case <-m.Exited():
				r.failAndCount(&r.unexpectedExits, "%s exited unexpectedly", m.Name())
				return
			case <-ctx.Done():
				r.t.Fatalf("%s does not start", m.Name())
			}
		}
	}
	// Wait long enough for an election to succeed, if one can. Each member campaigns at least once in two election
	// timeouts, so five timeouts are enough.
	ctx, cancel = context.WithTimeout(r.t.Context(), 5*electionTimeout)
	defer cancel()
	var answered sync.Map
	var readers sync.WaitGroup
	for _, m := range some {
		readers.Go(func() {
			if _, err := r.read(ctx, m); err == nil {
				answered.Store(m.Name(), true)
			}
		})
	}
	led := ""
	for ctx.Err() == nil && led == "" {
		for _, m := range some {
			if leads, _ := r.metricIsOne(ctx, m, hasLeaderMetric); leads {
				led = m.Name()
			}
		}
		<-r.clk.After(pollInterval)
	}
	readers.Wait()
	answered.Range(func(name, _ any) bool {
		led = fmt.Sprint(name, ", which answers a linearizable read,")
		return false
	})
	if led != "" {
		r.failAndCount(&r.minorityLeaders, "%s has a leader, although only a minority is running: %s", led, some)
	}
}

// verifyMajority requires that each member of a running majority answers a read, and has all acknowledged writes. It
// returns false if the round should stop.
func (r *round) verifyMajority(majority server.Cluster) bool {
	ctx, cancel := context.WithTimeout(r.t.Context(), testTimeout)
	defer cancel()
	for _, m := range majority {
		there, err := r.readWithRetry(ctx, m)
		if isLearner(err) && slices.ContainsFunc(r.voters, func(v server.Cluster) bool { return !slices.Contains(v, m) }) {
			continue // The member was not promoted.
		}
		if err != nil {
			select {
			case <-m.Exited():
				r.failAndCount(&r.unexpectedExits, "%s exited unexpectedly", m.Name())
			default:
				r.failAndCount(&r.majorityTimeouts, "%s did not answer within %v, although a majority (%s) is running: %v", m.Name(), testTimeout, majority, err)
			}
			return false
		}
		missing := r.ledger.missing(there)
		if len(missing) > 0 {
			slices.Sort(missing)
			r.t.Errorf("%s has lost %d of %d acknowledged writes, such as %s", m.Name(), len(missing), r.acknowledged, missing[0])
		}
		for _, key := range missing {
			r.lostKeys[key] = true
		}
	}
	return true
}

// readWithRetry reads all keys from m. It retries until m answers or exits.
func (r *round) readWithRetry(ctx context.Context, m *server.Server) (there map[string]int64, err error) {
	ctx, cancel := m.WhileRunning(ctx)
	defer cancel()
	_ = etcdclient.Retry(ctx, func(ctx context.Context) error {
		if there, err = r.read(ctx, m); isLearner(err) {
			return nil
		}
		return err
	})
	return there, err
}

// isLearner reports whether a member has refused a read because it is a learner.
func isLearner(err error) bool { return status.Code(err) == codes.FailedPrecondition }
