package group_test

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"reflect"
	"runtime/debug"
	"strings"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
)

var (
	simSeed      = flag.Uint64("seed", 0, "the seed of the only simulated cluster, whose steps are printed; 0 for many clusters")
	simClusters  = flag.Int("clusters", 0, "how many clusters are simulated; 0 for few")
	simFirst     = flag.Uint64("first", 1, "the seed of the first simulated cluster")
	simActions   = flag.Bool("actions", false, "with -seed, print every step")
	simRestores  = flag.Bool("restores", false, "members are left behind in every schedule, so that they are restored by snapshots")
	simSchedules = flag.Int("schedules", 20, "how many schedules each simulated cluster goes through")
)

var errGaveUp = errors.New("the client gave up")

// TestSimulation runs simulated clusters through schedules of faults. It uses a model to check everything that
// clients, watchers and members receive.
//
// The members share nothing except a random number generator. The same seed always produces the same run.
func TestSimulation(t *testing.T) {
	clusters := *simClusters
	first := *simFirst
	if clusters == 0 {
		clusters = fullRunClusters
		if testing.Short() {
			clusters = 3
		}
	}
	if *simSeed != 0 {
		clusters = 1
		first = *simSeed
	}
	var total tally
	for seed := first; seed < first+uint64(clusters); seed++ {
		ok := t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			cryptotest.SetGlobalRandom(t, seed) // raft's election timeouts
			synctest.Test(t, func(t *testing.T) {
				total.add(simulate(t, seed))
			})
		})
		if !ok {
			break
		}
	}
	t.Log(total)
	if clusters >= fullRunClusters && !t.Failed() {
		for counts, i := reflect.ValueOf(total), 0; i < counts.NumField(); i++ {
			if counts.Field(i).Int() == 0 {
				t.Errorf("these events never occurred in %d clusters: %s", clusters, counts.Type().Field(i).Name)
			}
		}
	}
}

// fullRunClusters is the number of clusters in a full run. A full run fails if any counted event, such as a crash or a
// snapshot, never occurs.
const fullRunClusters = 25

// simulate runs one cluster through several rounds of random faults. Each round is called a schedule.
func simulate(t *testing.T, seed uint64) tally {
	t.Helper()
	var c *cluster
	schedule := 0
	began := 0
	defer func() {
		if found := recover(); found != nil {
			stack := ""
			if _, ok := found.(violation); !ok || *simSeed != 0 {
				stack = string(debug.Stack())
			}
			now := 0
			if c != nil {
				now = c.now
			}
			what := fmt.Sprintf("in step %d of schedule %d, %d steps after its begin:\n%v\n%s\ngo test ./storage/group -run TestSimulation -seed %d -schedules %d",
				now, schedule, now-began, found, stack, seed, *simSchedules)
			if _, ok := found.(violation); !ok {
				// An assertion in the code under test failed. That code may still hold locks, so a clean shutdown is
				// impossible.
				fmt.Fprintln(os.Stdout, what)
				panic(found)
			}
			t.Error(what)
			if c != nil {
				c.stopAll()
			}
		}
	}()
	c = newCluster(seed)
	if *simSeed != 0 {
		c.tracing = true
		c.out = os.Stdout
	}
	c.afterStep()
	c.heal()
	for schedule = 1; schedule <= *simSchedules; schedule++ {
		began = c.now
		c.schedule(schedule == *simSchedules || schedule%10 == 0)
	}
	for _, m := range c.members {
		if m.up {
			m.halt()
		}
	}
	t.Logf("digest %x, %d steps", c.digest, c.now)
	return c.tally
}

// schedule runs some steps with faults, and then runs without faults until the cluster has healed.
func (c *cluster) schedule(thoroughly bool) {
	c.planFaults()
	c.tally.Schedules++
	revisions := len(c.truth.revisions)
	switch n := c.rng.IntN(10); {
	case n < 2:
		c.outage()
	case n == 2:
		c.splitBrain()
	case n < 5 && c.canDamage():
		c.damage()
	default:
		for range 200 + c.rng.IntN(1500) {
			c.step()
		}
	}
	c.heal()
	c.judge()
	c.judgeAbandoned()
	c.tally.Revisions += len(c.truth.revisions) - revisions
	c.judgeMembers(thoroughly)
	if c.rng.IntN(8) == 0 {
		c.killMemberPermanently()
	}
}

// stopAll stops all members after a failure.
func (c *cluster) stopAll() {
	for _, m := range c.members {
		if m.up && m.logs != nil {
			func() {
				defer func() { _ = recover() }()
				c.failure = nil
				m.halt()
			}()
		}
	}
}

// describe describes the members' states.
func (c *cluster) describe() string {
	var b strings.Builder
	fmt.Fprintf(&b, "step %d, %d calls, %d tasks, %d packets, last %d\n", c.now, len(c.openCalls), len(c.tasks), c.net.inFlight(), c.truth.last())
	for _, k := range c.openCalls {
		fmt.Fprintf(&b, "  call %d at member %d, since step %d\n", k.n, k.task.member.id, k.began)
	}
	for _, m := range c.members {
		fmt.Fprintf(&b, "  member %d: up %t, gone %t, sequencer %t\n", m.id, m.up, m.gone, m.isSequencer)
		if !m.up {
			continue
		}
		epoch, begun := m.sequencer.Epoch()
		fmt.Fprintf(&b, "    epoch %d (%t), closed %d, present %d, compacted %d of %d, changing %t\n",
			epoch, begun, m.line.Closed(), m.line.Current(), m.space.Compacted(), m.compactions.Decided, m.inConfChange)
		for g, mg := range m.groups {
			fmt.Fprintf(&b, "    group %d: %+v, applied %+v, replicas %v, quiet %t, mail %t, tasks %d\n",
				g, mg.Status(), m.stores[g].Applied(), mg.Replicas(), mg.Quiet(), mg.HasInput(), mg.ApplyQueueLen())
		}
	}
	return b.String()
}

func (t *tally) add(o tally) {
	longest := max(t.LongestHeal, o.LongestHeal)
	for sums, more, i := reflect.ValueOf(t).Elem(), reflect.ValueOf(o), 0; i < sums.NumField(); i++ {
		sums.Field(i).SetInt(sums.Field(i).Int() + more.Field(i).Int())
	}
	t.LongestHeal = longest
}

func (t tally) String() string {
	type plain tally
	return fmt.Sprintf("%+v", plain(t))
}
