package mirror

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
)

var (
	sequences = flag.Int("sequences", 4, "the number of sequences of TestSequences")
	only      = flag.String("incident", "", "the only kind of incident in TestSequences, for the sources that it fits")
	together  = flag.Int("together", 4, "how many sequences run at once")
)

// A sequence is all that is drawn from one seed.
type sequence struct {
	source sourceConfig
	// knowsOneMember leaves the other members out of --from.
	knowsOneMember bool
	// isSlow makes a snapshot take half a second, so that incidents meet a copy in progress.
	isSlow     bool
	incidents  []incident
	isPromoted bool
}

// An incident happens to the source, to the mirror or between them.
type incident struct {
	kind string
	// absence is how the mirror loses the source, if the incident needs that.
	absence string
	// restore is used by the kind "restore".
	restore restore
	// isHasty begins the incident before the mirror has recovered from the previous one.
	isHasty bool
	// killsMirror kills the mirror while it recovers.
	killsMirror bool
}

func pick[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

func draw(seed uint64) sequence {
	rng := rand.New(rand.NewPCG(seed, 0))
	oneIn := func(n int) bool { return rng.IntN(n) == 0 }
	// Remainders instead of draws give a few consecutive seeds different sources.
	hasPassword := seed%4 == 0 && seed%8 != 0
	hasProxy := seed%4 == 3 && seed%3 != 2
	q := sequence{
		source: sourceConfig{
			isPebbledash: seed%3 == 2, hasThreeMembers: seed%5 >= 3 && !hasProxy, hasTLS: !hasPassword && !hasProxy,
			hasAuth: (seed%8 < 5 || hasPassword) && !hasProxy, hasProxy: hasProxy,
		},
		knowsOneMember: oneIn(2), isSlow: oneIn(3), isPromoted: seed%2 == 1,
	}
	var others []string
	for _, k := range kinds {
		if k.fits == nil || k.fits(q.source) {
			others = append(others, k.name)
		}
	}
	chosen := []string{"gap", "restore", pick(rng, others...), pick(rng, others...)}
	// Four consecutive seeds have each of the other kinds, as far as their sources fit.
	for i, k := range kinds {
		if k.isRare && slices.Contains(others, k.name) && (uint64(i)%4 == seed%4 || (k.fits != nil && !k.fits(sourceConfig{hasAuth: true}))) {
			chosen = append(chosen, k.name)
		}
	}
	if *only != "" {
		chosen = slices.DeleteFunc(others, func(name string) bool { return name != *only })
	}
	for i, kind := range chosen {
		// The first two are not hasty, so that their gap and their earlier copy can be checked.
		q.incidents = append(q.incidents, incident{
			kind: kind, absence: pick(rng, "kill", "kill", "stop", "cut", "cut", "silent cut"), restore: drawRestore(rng),
			isHasty: i >= 2 && !kindNamed(kind).isRare && oneIn(2), killsMirror: oneIn(3),
		})
	}
	rng.Shuffle(len(q.incidents), func(i, j int) { q.incidents[i], q.incidents[j] = q.incidents[j], q.incidents[i] })
	return q
}

func (in incident) String() string {
	words := []string{in.kind}
	if in.kind == "restore" {
		words = append(words, fmt.Sprintf("%+v", in.restore))
	}
	if in.kind == "gap" || strings.HasSuffix(in.kind, "absence") || (in.kind == "restore" && in.restore.runsAhead) {
		words = append(words, "by "+in.absence)
	}
	if in.isHasty {
		words = append(words, "hasty")
	}
	if in.killsMirror {
		words = append(words, "then a kill")
	}
	return strings.Join(words, ", ")
}

// A play is a sequence in progress.
type play struct {
	t      *testing.T
	rng    *rand.Rand
	source *source
	mirror *mirror
	// authority has signed the certificates of the mirror and its clients.
	authority *certs.Authority
	// timelines has the source's past. Each restore begins a new one.
	timelines []*timeline
	// snapshots holds the paths of the source's snapshots.
	snapshots []string
	// serial makes each value unique.
	serial    int
	lastLease clientv3.LeaseID
	// hasNewMembers is set while --from may name no member of the source.
	hasNewMembers bool
	// mayStop is set from a restore until the mirror follows the restored source.
	mayStop bool
	coverage
}

// coverage counts what was checked.
type coverage struct{ sequences, revisions, gaps, stops, earlierCopies, promotions int }

func (q sequence) run(t *testing.T, seed uint64) coverage {
	t.Helper()
	t.Logf("to repeat: PEBBLEDASH_SEED=%d make mirrors SEQUENCES=1", seed)
	t.Logf("source=%+v knowsOneMember=%t isSlow=%t isPromoted=%t", q.source, q.knowsOneMember, q.isSlow, q.isPromoted)
	p := &play{t: t, rng: rand.New(rand.NewPCG(seed, 1)), source: startSource(t, q.source)}
	if q.isSlow {
		p.addBallast()
	}
	p.beginTimeline()
	p.write(pick(p.rng, 0, 30, 30))
	p.startMirror(q)
	for _, in := range q.incidents {
		p.write(10)
		p.source.put(witnessKey, configMap("witness", "saved"))
		p.snapshots = append(p.snapshots, saveSnapshot(t, p.source.client))
		if !in.isHasty {
			p.settle()
		}
		t.Logf("%s at revision %d: %v", clock.Real{}.Now().Format(time.TimeOnly), p.source.revision(), in)
		p.suffer(in)
	}
	p.write(10)
	p.settle()
	p.mirror.run("mirror", "compare")
	if q.isPromoted {
		p.promote()
		p.promotions++
	}
	p.source.checkOnlyRead()
	return p.coverage
}

func (p *play) startMirror(q sequence) {
	var err error
	p.authority, err = certs.New(p.t.TempDir(), "mirror")
	require.NoError(p.t, err)
	require.NoError(p.t, p.authority.Issue("server", "server", "127.0.0.1"))
	require.NoError(p.t, p.authority.Issue("client", "root"))
	known := p.source.members
	if q.knowsOneMember {
		known = known[:1]
	}
	args := append(p.source.fromFlags(known...), "--trusted-ca-file="+p.authority.Path("ca.crt"), "--client-cert-auth",
		"--client-cert-allowed-cn=root")
	if q.isSlow {
		args = append(args, "--snapshot-rate=4MiB")
	}
	p.mirror = newMirror(p.t, p.authority, args...)
	p.mirror.start()
}

// observe returns the mirror's status. If the mirror says that it is in step, observe compares its keys with the source's.
// An error means that there was nothing to compare.
func (p *play) observe(ctx context.Context) (status, error) {
	asked := clock.Real{}.Now()
	st, err := p.mirror.status(ctx)
	if err != nil {
		return st, err
	}
	if st.State != inStep {
		require.NotEqual(p.t, differs, st.State, "%v", st)
		return st, fmt.Errorf("the status is %v", st)
	}
	got, err := readKeys(ctx, p.mirror.client, st.Revision)
	if err != nil {
		return st, err
	}
	// For a moment the mirror cannot know that its source has been replaced.
	for _, old := range p.timelines[:len(p.timelines)-1] {
		if asked.Sub(old.ended) < staleTimeout && old.has(st.Revision, got) && !p.timeline().has(st.Revision, got) {
			return st, fmt.Errorf("the mirror is in step with an earlier source: %v", st)
		}
	}
	if !p.timeline().has(st.Revision, got) {
		p.record()
		if now, err := p.mirror.status(ctx); err != nil || !slices.Equal(now.EarlierCopies, st.EarlierCopies) {
			return st, fmt.Errorf("the keys may be those of a new copy: %v", now)
		}
	}
	want, ok := p.timeline().keys[st.Revision]
	require.True(p.t, ok, "the mirror is in step at a revision that the source has not had: %v", st)
	require.Equal(p.t, want, got, "the mirror is in step, but has other keys: %v", st)
	p.revisions++
	return st, nil
}

// staleTimeout is how long a mirror may say that it is in step with a source that is dead. The promise is 3 s; the rest
// is for a busy machine.
const staleTimeout = 20 * time.Second

// glance is like observe, at a moment when the mirror need not answer.
func (p *play) glance() {
	if p.mirror == nil || p.mirror.process == nil {
		return
	}
	ctx, cancel := context.WithTimeout(p.t.Context(), callTimeout)
	defer cancel()
	_, _ = p.observe(ctx)
}

// awaitKeys waits until the mirror is in step at the source's revision. After a restore that may take a reset.
func (p *play) awaitKeys() (st status) {
	p.t.Helper()
	p.record()
	await(p.t, "the mirror to be in step", func(ctx context.Context) (err error) {
		if st, err = p.observe(ctx); err == nil && st.Revision < p.timeline().last {
			return fmt.Errorf("the source is at revision %d, and the status is %v", p.timeline().last, st)
		}
		if st.GetState() == stopped && p.mayStop {
			p.mirror.reset()
		}
		return err
	})
	p.mayStop = false
	return st
}

// settle waits until the mirror has the source's keys, leases and users.
func (p *play) settle() {
	p.t.Helper()
	p.awaitKeys()
	await(p.t, "equal contents", func(ctx context.Context) error {
		require.NoError(p.t, p.mirror.process.CheckRunning())
		return checkSameContents(ctx, p.source.client, p.mirror.client)
	})
}

func TestSequences(t *testing.T) {
	begin(t)
	// A sequence mostly waits, so more run at once than -parallel allows.
	seats := make(chan struct{}, *together)
	var all sync.WaitGroup
	first := seeds.First()
	results := make(chan coverage, *sequences)
	for seed := first; seed < first+uint64(*sequences); seed++ {
		seats <- struct{}{}
		all.Go(func() {
			defer func() { <-seats }()
			t.Run(fmt.Sprint(seed), func(t *testing.T) { results <- draw(seed).run(t, seed) })
		})
	}
	all.Wait()
	close(results)
	var total coverage
	for c := range results {
		total.sequences++
		total.revisions += c.revisions
		total.gaps += c.gaps
		total.stops += c.stops
		total.earlierCopies += c.earlierCopies
		total.promotions += c.promotions
	}
	t.Logf("checked: %+v", total)
	if total.sequences >= 3 && *only == "" {
		require.NotContains(t, []int{total.revisions, total.gaps, total.stops, total.earlierCopies, total.promotions}, 0)
	}
}
