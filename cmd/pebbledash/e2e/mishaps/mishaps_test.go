package mishaps

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

var sequences = flag.Int("sequences", 4, "the number of sequences of TestSequences, and of TestContainers; TestJoins runs half as many")

// A sequence is all that is drawn from one seed.
type sequence struct {
	size int
	// isOld makes the store a day old. isUpgraded leaves the first two steps to the previous release.
	isOld, isUpgraded, hasWALDir bool
	steps                        []step
}

func draw(seed uint64) sequence {
	rng := rand.New(rand.NewPCG(seed, 0))
	q := sequence{size: []int{1, 3, 3, 3}[rng.IntN(4)], isOld: rng.IntN(2) == 0, isUpgraded: rng.IntN(6) == 0, hasWALDir: rng.IntN(4) == 0}
	q.steps = []step{{copyKinds[rng.IntN(len(copyKinds))], rng.Perm(q.size), rng.Uint64()}}
	for range 2 + rng.IntN(2) {
		q.steps = append(q.steps, step{stepKinds[rng.IntN(len(stepKinds))], rng.Perm(q.size)[:1+rng.IntN(q.size)], rng.Uint64()})
	}
	return q
}

func (q sequence) String() string {
	return fmt.Sprintf("members=%d old=%t upgraded=%t wal-dir=%t %v", q.size, q.isOld, q.isUpgraded, q.hasWALDir, q.steps)
}

// isHarmless reports whether the first n steps leave every member a consistent volume of one cluster. No exception applies then.
func (q sequence) isHarmless(n int) bool {
	for i, st := range q.steps[:n] {
		isRestore := st.kind == "put back" && i == 1 && len(st.hosts) == q.size
		if !isRestore && !slices.Contains([]string{"copy cold", "copy live", "kill", "start", "late mount"}, st.kind) {
			return false
		}
	}
	return !q.isUpgraded
}

// A play is a sequence in progress at one site.
type play struct {
	*site
	sequence sequence
	program  *server.Binary
	// done is the number of steps taken.
	done int
}

func (q sequence) begin(t *testing.T, program *server.Binary) *play {
	t.Helper()
	first := program
	if q.isUpgraded = q.isUpgraded && program.Target != server.Etcd; q.isUpgraded {
		first = &server.Binary{Path: server.PreviousRelease(t)}
	}
	s := newSite(t, first, q.size, q.hasWALDir)
	s.write()
	s.saveSnapshot()
	if q.isOld {
		s.stop(s.founders...)
		for _, h := range s.founders {
			s.age(h)
		}
		s.startWanted()
		s.awaitAll()
	}
	return &play{site: s, sequence: q, program: program}
}

func (p *play) advance() {
	p.write()
	st := p.sequence.steps[p.done]
	p.do(st)
	if st.kind == "wrong path" && !p.isEtcd && p.sequence.size > 1 && p.sequence.isHarmless(p.done) {
		p.settle(3 * patience)
		require.Nil(p.t, p.serving()[p.hosts[st.hosts[0]]], "a rollout with a wrong --data-dir goes on")
	}
	if p.done++; p.sequence.isUpgraded && p.done == 2 {
		p.settle(time.Duration(st.seed % uint64(patience)))
		p.upgrade(p.program, p.hosts...)
	}
	p.keepingWrites(func() { p.settle(patience) })
}

func (s *site) upgrade(to *server.Binary, some ...*host) {
	s.kill(some...)
	for _, h := range some {
		h.program = to.Path
	}
}

// exception returns a member's words that the manual lists as a reason not to serve where etcd would, or "".
//
// etcd serves in these cases because its database has no checksums, it takes a short log for a torn write, it replays a
// young store from the log alone, and it compares neither its files nor their origin with what the others remember.
func (s *site) exception() string {
	page, err := os.ReadFile("../../../../docs/operations/start.md")
	require.NoError(s.t, err)
	_, section, _ := strings.Cut(string(page), "## Where etcd would serve")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, row := range regexp.MustCompile(`(?m)^\| "(.+?)" \|`).FindAllStringSubmatch(section, -1) {
		if slices.ContainsFunc(s.wanted(), func(h *host) bool { return strings.Contains(h.complaints()+s.refusal, row[1]) }) {
			return row[1]
		}
	}
	return ""
}

func (q sequence) run(t *testing.T, program *server.Binary) {
	t.Helper()
	t.Log(q)
	ours := q.begin(t, program)
	var etcd *play
	for range q.steps {
		ours.advance()
		if ours.servesRightData() || !slices.ContainsFunc(ours.wanted(), func(h *host) bool { return h.era > 0 }) {
			continue
		}
		if etcd == nil {
			etcd = q.begin(t, &server.Binary{Path: server.Peer(t, "etcd").Path, Target: server.Etcd})
		}
		for etcd.done < ours.done {
			etcd.advance()
		}
		if !etcd.servesRightData() {
			t.Logf("step %d: neither serves the right data", ours.done)
			continue
		}
		ours.keepingWrites(func() { ours.settle(patience) })
		require.True(t, within(hangTimeout, func() bool { return ours.servesRightData() || (!q.isHarmless(ours.done) && ours.exception() != "") }),
			"after step %d only etcd serves the right data", ours.done)
		if !ours.servesRightData() {
			t.Logf("step %d: exception: %s", ours.done, ours.exception())
			break // The two clusters no longer have the same past.
		}
	}
	if etcd != nil {
		etcd.kill(etcd.hosts...)
	}
	ours.followAdvice()
}

func TestSequences(t *testing.T) {
	t.Parallel()
	program := server.PebbledashOnly(t)
	first := seeds.First()
	for seed := first; seed < first+uint64(*sequences); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			t.Logf("PEBBLEDASH_SEED=%d make mishaps SEQUENCES=1 MISHAPS=TestSequences", seed)
			draw(seed).run(t, program)
		})
	}
}

// The previous release is killed at each stage of a repair, and this one must finish it beside two older members.
func TestUpgradeDuringRepair(t *testing.T) {
	t.Parallel()
	program := server.PebbledashOnly(t)
	for name, harm := range map[string]func(*site, *host){
		"wiped": (*site).wipe, "rolled back": (*site).putBack, "damaged": func(s *site, h *host) { s.flip(h, true, 0.5) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			old := &server.Binary{Path: server.PreviousRelease(t)}
			s := newSite(t, old, 3, false)
			h := s.hosts[0]
			for _, stage := range []string{`repairing it`, `joining the cluster under a new ID`, `(?s)under a new ID.*applied a snapshot`} {
				s.copyAtOnce(h)
				s.write()
				id := s.members(h)[h]
				s.stop(h)
				s.startWanted() // A start tells the others how far the log is.
				s.awaitAll()
				s.upgrade(old, h)
				harm(s, h)
				s.start(h)
				require.Eventually(t, func() bool {
					log, _ := os.ReadFile(h.logPath)
					return regexp.MustCompile(stage).Match(log)
				}, hangTimeout, 2*time.Millisecond, stage)
				s.upgrade(program, h)
				s.startWanted()
				s.awaitAll()
				s.requireAllWrites(h)
				require.NotEqual(t, id, s.members(h)[h])
			}
		})
	}
}
