package mishaps

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// A growth is a cluster whose members come with --join, and go with "members retire". Its members are the wanted hosts.
type growth struct {
	*site
	rng *rand.Rand
	// ours holds the hosts that may be members.
	ours []*host
	// foreign is a cluster of one, with the same authority and another token. stranger has a certificate of another authority.
	foreign, stranger *host

	mu sync.Mutex // guards the fields below
	// written holds the keys that any host but foreign has acknowledged, and that no restore has given up.
	written []string
	// restores counts the restores.
	restores int
}

// growthSteps holds the steps of TestJoins. Each ends with all members started.
var growthSteps = []struct {
	name string
	// minMembers and maxMembers bound the size of the cluster before the step.
	minMembers, maxMembers int
	do                     func(*growth)
}{
	{"join", 1, 3, (*growth).join},
	{"wrong address", 1, 3, (*growth).joinAtWrongAddress},
	{"stranger", 1, 4, (*growth).sendStranger},
	{"retire", 2, 4, (*growth).retireOne},
	{"retire a joiner", 2, 3, (*growth).retireJoiner},
	{"retire too many", 3, 3, (*growth).retireTooMany},
	{"wipe", 3, 4, (*growth).wipeWhileAlone},
	{"restore", 1, 4, (*growth).restoreOnOne},
}

func TestJoins(t *testing.T) {
	t.Parallel()
	program := server.PebbledashOnly(t)
	first := seeds.First()
	for seed := first; seed < first+uint64(*sequences+1)/2; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			t.Logf("PEBBLEDASH_SEED=%d make mishaps SEQUENCES=1 MISHAPS=TestJoins", seed)
			g := newGrowth(t, program, seed)
			g.join()
			g.check()
			for done := 0; done < 4; {
				st := growthSteps[g.rng.IntN(len(growthSteps))]
				if size := len(g.wanted()); size >= st.minMembers && size <= st.maxMembers {
					t.Logf("%s, with %d members", st.name, size)
					st.do(g)
					g.check()
					done++
				}
			}
		})
	}
}

func newGrowth(t *testing.T, program *server.Binary, seed uint64) *growth {
	t.Helper()
	rng := rand.New(rand.NewPCG(seed, 0))
	s := prepareSite(t, program, 5, rng.IntN(4) == 0)
	g := &growth{site: s, rng: rng, ours: s.hosts[:4], foreign: s.hosts[4], stranger: s.hosts[5]}
	var authorities [2]*certs.Authority
	for i := range authorities {
		ca, err := certs.New(t.TempDir(), fmt.Sprint("authority ", i))
		require.NoError(t, err)
		require.NoError(t, ca.Issue("peer", "peer", "127.0.0.1"))
		authorities[i] = ca
	}
	for _, h := range s.hosts {
		h.peer = strings.Replace(h.peer, "http:", "https:", 1)
		s.configure("new", []*host{h}, h)
		h.isWanted = false
		own := authorities[0]
		if h == g.stranger {
			own = authorities[1]
		}
		h.flags = []string{
			"--peer-cert-file=" + own.Path("peer.crt"), "--peer-key-file=" + own.Path("peer.key"), "--peer-trusted-ca-file=" + authorities[0].Path("ca.crt"),
		}
	}
	g.foreign.token = "foreign"
	s.start(g.foreign)
	g.ours[0].isWanted = true
	s.startWanted()
	s.awaitAll()
	g.awaitLog(g.foreign, "ready to serve")

	ctx, cancel := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	for _, h := range slices.Concat(g.ours, []*host{g.stranger}) {
		client := etcdclient.New(t, clientv3.Config{DialOptions: []grpc.DialOption{etcdclient.QuickReconnect()}}, h.client)
		writers.Go(func() { g.keepWriting(ctx, h.name, client) })
	}
	t.Cleanup(func() {
		cancel()
		writers.Wait()
	})
	return g
}

// keepWriting writes to one host, whatever runs there. So a second cluster acknowledges keys that the first one lacks.
func (g *growth) keepWriting(ctx context.Context, name string, client *clientv3.Client) {
	for i := 0; clock.Sleep(ctx, clock.Real{}, 100*time.Millisecond) == nil; i++ {
		key := fmt.Sprintf("/registry/%s/%s/%d", []string{"pods", "leases", "secrets"}[i%3], name, i)
		g.mu.Lock()
		restores := g.restores
		g.mu.Unlock()
		putCtx, cancel := context.WithTimeout(ctx, patience)
		_, err := client.Put(putCtx, key, key)
		cancel()
		g.mu.Lock()
		if err == nil && restores == g.restores {
			g.written = append(g.written, key)
		}
		g.mu.Unlock()
	}
}

func (g *growth) acknowledged() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.written)
}

// check requires that the wanted hosts, and no others, are the voters of one cluster that takes writes and has lost none.
func (g *growth) check() {
	g.t.Helper()
	g.awaitAll()
	before := len(g.acknowledged())
	require.True(g.t, within(hangTimeout, func() bool { return len(g.acknowledged()) > before }), "no write succeeds")
	written := g.acknowledged()
	var want []string
	for _, h := range g.wanted() {
		want = append(want, h.name)
	}
	for _, h := range g.wanted() {
		var keys []string
		require.True(g.t, within(hangTimeout, func() bool {
			keys = g.read(h)
			return keys != nil
		}), "%s does not serve", h.name)
		require.Empty(g.t, without(written, keys), "%s lacks acknowledged writes", h.name)
		require.Equal(g.t, want, g.list(h), "the members according to %s", h.name)
	}
	require.Equal(g.t, []string{g.foreign.name}, g.list(g.foreign))
}

// list returns the sorted names of the members, according to one of them.
func (g *growth) list(via *host) (names []string) {
	require.True(g.t, within(hangTimeout, func() bool {
		return g.call(via, func(ctx context.Context, c *clientv3.Client) error {
			list, err := c.MemberList(ctx)
			for i := 0; err == nil && i < len(list.Members); i++ {
				names = append(names, list.Members[i].Name+map[bool]string{true: " (learner)"}[list.Members[i].IsLearner])
			}
			return err
		}) == nil
	}), "%s lists no members", via.name)
	slices.Sort(names)
	return names
}

// awaitLog waits until the log of a host's last process matches a pattern.
func (g *growth) awaitLog(h *host, pattern string) {
	g.t.Helper()
	stage := regexp.MustCompile(pattern)
	require.Eventually(g.t, func() bool {
		log, _ := os.ReadFile(h.logPath)
		return stage.Match(log)
	}, hangTimeout, 2*time.Millisecond, "%s does not log %q", h.name, pattern)
}

// awaitExit requires that a host's process ends by itself, with the given code and words.
func (g *growth) awaitExit(h *host, code int, pattern string) {
	g.t.Helper()
	g.awaitLog(h, pattern)
	require.True(g.t, within(hangTimeout, func() bool { return !h.isRunning() }), "%s does not exit", h.name)
	require.Equal(g.t, code, h.process.Cmd.ProcessState.ExitCode(), h.name)
}

// pause lets a random time pass, so that kills meet all steps. No check depends on it.
func (g *growth) pause(limit time.Duration) {
	<-clock.Real{}.After(time.Duration(g.rng.Int64N(int64(limit))))
}

// shuffled returns the members, or the spare hosts, in a random order.
func (g *growth) shuffled(areMembers bool) []*host {
	some := slices.DeleteFunc(slices.Clone(g.ours), func(h *host) bool { return h.isWanted != areMembers })
	g.rng.Shuffle(len(some), func(i, j int) { some[i], some[j] = some[j], some[i] })
	return some
}

func (h *host) setJoin(to ...*host) {
	var urls []string
	for _, other := range to {
		urls = append(urls, other.peer)
	}
	h.flags = append(slices.DeleteFunc(h.flags, func(f string) bool { return strings.HasPrefix(f, "--join=") }), "--join="+strings.Join(urls, ","))
}

// prepare empties a spare host, and gives it a --join with one member, or with all hosts. The members get the flag too.
func (g *growth) prepare(h *host) {
	g.wipe(h)
	h.setJoin(pick(g.rng, g.shuffled(true)[:1], g.ours)...)
	for _, m := range g.wanted() {
		if !slices.ContainsFunc(m.flags, func(f string) bool { return strings.HasPrefix(f, "--join=") }) {
			m.setJoin(g.ours...)
		}
	}
}

// joinStages holds patterns for the log of a joiner. A busy machine may be past a stage before the kill.
var joinStages = []string{`"starting"`, `for a place`, `under a new ID`, `(?s)under a new ID.*"starting"`, `(?s)under a new ID.*listening for other`}

// join starts one or two joiners at once, and kills any of the members meanwhile.
func (g *growth) join() {
	spare := g.shuffled(false)
	joiners := spare[:min(len(spare), 1+g.rng.IntN(3), 2)]
	for _, h := range joiners {
		g.prepare(h)
	}
	for _, h := range joiners {
		h.isWanted = true
	}
	g.startWanted()
	g.awaitLog(joiners[0], pick(g.rng, joinStages...))
	for range g.rng.IntN(4) {
		g.pause(pick(g.rng, 10*time.Millisecond, 300*time.Millisecond))
		g.kill(pick(g.rng, joiners[:1], joiners, g.shuffled(true)[:1], g.wanted())...)
		g.startWanted()
	}
}

// joinAtWrongAddress makes a mistake in --join, and corrects it.
func (g *growth) joinAtWrongAddress() {
	h := g.shuffled(false)[0]
	g.prepare(h)
	right := slices.Clone(h.flags)
	member := g.shuffled(true)[0]
	switch g.rng.IntN(4) {
	case 0:
		h.setJoin(g.foreign)
		g.start(h)
		g.awaitExit(h, 1, "has another --initial-cluster-token")
	case 1:
		h.setJoin(g.foreign, member)
		g.start(h)
		// A busy machine may hide one of the two clusters. The joiner must then refuse, or join the right one.
		g.awaitLog(h, "belong to different clusters|has another --initial-cluster-token|waits to join|under a new ID")
	case 2:
		h.setJoin(&host{peer: member.client})
		g.start(h)
		g.awaitLog(h, "client URL")
	default:
		h.setJoin(h)
		g.start(h)
		g.awaitExit(h, 1, "names only this member")
	}
	g.kill(h)
	h.flags = right
	h.isWanted = true
	g.start(h)
}

// sendStranger lets a host try to join that knows the addresses and the token, but has no member's certificate.
func (g *growth) sendStranger() {
	g.stranger.setJoin(g.wanted()...)
	g.start(g.stranger)
	g.awaitLog(g.stranger, "waits to join its cluster")
	g.check()
	g.kill(g.stranger)
}

// retireCommand returns "members retire" for a host, through another.
func (g *growth) retireCommand(h, via *host) *exec.Cmd {
	return exec.CommandContext(g.t.Context(), h.program, "members", "retire", h.name, "--endpoints="+via.client)
}

// retire repeats the command until the member is gone, and then starts it with its old files.
func (g *growth) retire(h, via *host) {
	h.isWanted = false
	var out []byte
	require.True(g.t, within(hangTimeout, func() bool {
		var err error
		if out, err = g.retireCommand(h, via).CombinedOutput(); err != nil {
			g.t.Logf("members retire %s: %s", h.name, out)
			via = g.wanted()[0]
		}
		return err == nil || strings.Contains(string(out), "no member has the name")
	}), "cannot retire %s", h.name)
	require.NotContains(g.t, strings.Join(g.list(g.wanted()[0]), " "), h.name)
	if h.isRunning() {
		g.awaitExit(h, 0, "was removed from the cluster")
	}
	g.start(h)
	g.awaitExit(h, 0, "was removed from the cluster")
}

// retireOne retires a member, dead or alive. A first attempt may be killed, and a member with it.
func (g *growth) retireOne() {
	members := g.shuffled(true)
	h := members[0]
	via := pick(g.rng, members...)
	if len(members) > 2 && g.rng.IntN(2) == 0 {
		g.kill(h)
		via = members[1]
	}
	if g.rng.IntN(2) == 0 {
		first := g.retireCommand(h, via)
		require.NoError(g.t, first.Start())
		g.pause(300 * time.Millisecond)
		_ = first.Process.Kill() // It may have ended.
		_ = first.Wait()
		if victim := pick(g.rng, members...); victim != h {
			g.kill(victim)
			g.start(victim)
		}
	}
	g.retire(h, via)
}

// retireJoiner retires a member that has died while it joined.
func (g *growth) retireJoiner() {
	h := g.shuffled(false)[0]
	g.prepare(h)
	g.start(h)
	g.awaitLog(h, pick(g.rng, joinStages[2:]...))
	g.kill(h)
	g.retire(h, g.shuffled(true)[0])
}

// retireTooMany tries to retire one of three members while another is down.
func (g *growth) retireTooMany() {
	members := g.shuffled(true)
	g.kill(members[0])
	via := pick(g.rng, members[1:]...)
	g.awaitRefusal("would cost the quorum", func() *exec.Cmd { return g.retireCommand(members[1], via) })
	g.kill(members[1])
	if g.rng.IntN(2) == 0 {
		g.kill(members[2])
		g.start(members[2])
		g.awaitLog(members[2], "listening for other")
	}
	g.awaitRefusal("quorum", func() *exec.Cmd {
		return exec.CommandContext(g.t.Context(), via.program, "members", "repair", members[0].name, "--endpoints="+members[2].client)
	})
	g.startWanted()
}

// awaitRefusal repeats a command, which must fail each time, until it gives the reason.
func (g *growth) awaitRefusal(reason string, command func() *exec.Cmd) {
	g.t.Helper()
	require.True(g.t, within(hangTimeout, func() bool {
		out, err := command().CombinedOutput()
		g.t.Logf("%s", out)
		require.Error(g.t, err)
		return strings.Contains(string(out), reason)
	}), reason)
}

// wipeWhileAlone empties the oldest member while no other can tell it about its cluster.
func (g *growth) wipeWhileAlone() {
	h := g.wanted()[0]
	g.kill(g.ours...)
	g.wipe(h)
	g.start(h)
	g.awaitLog(h, "waits to join its cluster")
	g.startWanted()
}

// restoreOnOne restores a snapshot on one member, and lets the others join it. One of three or more may be forgotten at first,
// and run on its old data. Each command may be killed, and is repeated.
func (g *growth) restoreOnOne() {
	members := g.shuffled(true)
	saved := g.acknowledged()
	file := filepath.Join(g.dir, g.unique("snapshot"))
	require.True(g.t, within(hangTimeout, func() bool { return g.download(members[0], file) == nil }), "cannot save a snapshot")
	numStopped := len(members)
	if numStopped >= 3 {
		numStopped -= g.rng.IntN(2)
	}
	g.kill(members[:numStopped]...)
	g.mu.Lock()
	g.written = saved
	g.restores++
	g.mu.Unlock()
	id := g.unique("--id=restore")
	for i, h := range members {
		args := slices.Concat([]string{"restore", file, id, "--on=" + members[0].name, "--peers=" + members[0].peer, "--"}, g.memberFlags(h))
		if i == numStopped {
			g.pause(patience)
			g.kill(h)
		}
		first := h.command(args...)
		require.NoError(g.t, first.Start())
		g.pause(500 * time.Millisecond)
		_ = first.Process.Kill() // It may have ended.
		_ = first.Wait()
		require.True(g.t, within(hangTimeout, func() bool {
			out, err := h.command(args...).CombinedOutput()
			g.t.Logf("restore on %s: %s", h.name, out)
			return err == nil
		}), "cannot restore %s", h.name)
		g.start(h)
	}
}

// download saves a member's snapshot.
func (g *growth) download(h *host, file string) error {
	client := etcdclient.New(g.t, clientv3.Config{}, h.client)
	ctx, cancel := context.WithTimeout(g.t.Context(), hangTimeout)
	defer cancel()
	snapshot, err := client.SnapshotWithVersion(ctx)
	if err != nil {
		return err
	}
	defer snapshot.Snapshot.Close()
	content, err := io.ReadAll(snapshot.Snapshot)
	if err != nil {
		return err
	}
	return os.WriteFile(file, content, 0o600)
}
