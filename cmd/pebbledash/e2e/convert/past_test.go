package convert

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

var pasts = flag.Uint64("pasts", 2, "the number of clusters in TestPasts")

// A past changes an etcd cluster as the years do.
type past struct {
	*cluster
	*rand.Rand
	// odd is the only member whose data may be wrong.
	odd int
	// isOdd is set once that is so. obstacle is a text of the expected refusal, if any.
	isOdd    bool
	obstacle string
	// strayed is the member that has left its listed peer URL, if obstacle is that URL.
	strayed *server.Config
}

// Whenever check passes, the conversion succeeds. Whenever it succeeds, it has the majority's data. Whenever it refuses, etcd
// starts again.
func TestPasts(t *testing.T) {
	t.Parallel()
	first := seeds.First()
	for seed := first; seed < first+*pasts; seed++ {
		t.Run(fmt.Sprint("PEBBLEDASH_SEED=", seed), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			c := newCluster(t, 3, "--strict-reconfig-check=false", fmt.Sprint("--snapshot-count=", []int{20, 10000}[r.IntN(2)]))
			p := &past{cluster: c, Rand: r, odd: r.IntN(3)}
			c.startEtcd()
			c.put(0, "secret", "password")
			for _, event := range []func(int){p.restoreAll, p.replace, p.move, p.changeLayout, p.flipByte, p.obstruct} {
				if r.IntN(5) < 2 {
					event(r.IntN(3))
					c.awaitHealth()
					c.put(0, "event", "")
					c.writeRandomly((p.odd+1)%3, r.Uint64(), 20)
				}
			}
			p.check()
			p.convert()
		})
	}
}

func (p *past) restoreAll(int) {
	old := p.save(0)
	p.put(0, "newer", "")
	files := slices.Repeat([]string{p.save(0)}, 3)
	if p.isOdd = p.IntN(3) == 0; p.isOdd {
		files[p.odd] = old
	}
	p.t.Log("restored; one from an older snapshot:", p.isOdd)
	p.killAll()
	for i, file := range files {
		p.restore(i, file)
		p.swap(i, p.etcd)
	}
}

func (p *past) replace(i int) {
	if p.isOdd {
		return // The new member might copy the odd one.
	}
	p.t.Log("replaced", i)
	id := p.id(i)
	other := (i + 1) % 3
	p.stop(i)
	p.put(other, "without", "")
	must(p.client(other).MemberRemove(p.ctx(), id))
	id = must(p.client(other).MemberAddAsLearner(p.ctx(), []string{p.members[i].Config().PeerURL})).Member.ID
	p.put((i+2)%3, "with", "")
	require.NoError(p.t, os.RemoveAll(p.path(i, "")))
	p.members[i].AddArgs("--initial-cluster-state=existing")
	p.swap(i, p.etcd)
	require.NoError(p.t, etcdclient.Admin{p.client(other).ActiveConnection()}.Promote(p.ctx(), id))
}

func (p *past) move(i int) {
	p.t.Log("moved", i)
	p.members[i].Config().PeerURL = must(server.FreeURLs(1))[0]
	must(p.client(i).MemberUpdate(p.ctx(), p.id(i), []string{p.members[i].Config().PeerURL}))
	p.swap(i, p.etcd)
}

func (p *past) changeLayout(i int) {
	kind := p.IntN(4)
	to := p.t.TempDir() + "/moved"
	from := p.path(i, []string{"member/wal", "member/wal", "member/snap", "member"}[kind])
	p.t.Log("layout", kind, "on", i)
	p.stop(i)
	require.NoError(p.t, os.Rename(from, to))
	if kind == 0 {
		p.members[i].AddArgs("--wal-dir=" + to)
	} else {
		require.NoError(p.t, os.Symlink(to, from))
	}
	p.swap(i, p.etcd)
}

func (p *past) flipByte(int) {
	p.t.Log("damaged", p.odd)
	p.value(p.odd, "secret")
	p.stop(p.odd)
	p.damage(p.odd, "password")
	p.swap(p.odd, p.etcd)
	p.isOdd = true
}

func (p *past) obstruct(i int) {
	switch p.IntN(3) {
	case 0:
		p.obstacle = "is in the way"
		require.NoError(p.t, os.Mkdir(p.path(i, "member/"+[]string{"raft", "state"}[p.IntN(2)]), 0o700))
	case 1:
		p.obstacle = "must be a folder"
		require.NoError(p.t, os.WriteFile(p.path(i, "member/stray"), nil, 0o600))
	default:
		p.obstacle = p.members[i].Config().PeerURL
		p.strayed = p.members[i].Config()
		p.members[i].Config().PeerURL = must(server.FreeURLs(1))[0]
		p.swap(i, p.etcd)
	}
	p.t.Log("obstacle:", p.obstacle)
}

func (p *past) check() {
	require.Equal(p.t, p.dump((p.odd+1)%3), p.dump((p.odd+2)%3), "etcd's sound members differ")
	var problems []string
	for i := range p.members {
		if code, out := p.try(p.checkArgs(i)...); code != 0 {
			problems = append(problems, out)
		}
	}
	switch {
	case p.obstacle != "":
		require.Contains(p.t, fmt.Sprint(problems), p.obstacle)
	case p.isOdd:
		require.Regexp(p.t, "problem +content", problems)
	default:
		require.Empty(p.t, problems)
	}
}

// convert swaps the members in any order. The first one lags.
func (p *past) convert() {
	order := p.Perm(3)
	p.swap(order[0], p.ours)
	sound := order[1]
	if sound == p.odd {
		sound = order[2]
	}
	p.put(sound, "after", "the first swap")
	p.writeRandomly(sound, p.Uint64(), 30)
	want := p.dump(sound)
	for _, i := range order[1:] {
		if p.IntN(2) == 0 {
			require.NoError(p.t, p.members[i].Kill())
		}
		p.swap(i, p.ours)
	}
	if p.obstacle == "" {
		p.awaitHealth()
		p.requireAll(want)
		return
	}
	require.Eventually(p.t, func() bool { return strings.Contains(p.log(0)+p.log(1)+p.log(2), p.obstacle) }, hangTimeout, 50*time.Millisecond)
	if p.strayed != nil {
		p.strayed.PeerURL = p.obstacle // It may lag, and etcd sends snapshots only there.
	}
	p.swapAll(p.etcd)
	require.Equal(p.t, want, p.dump(sound))
}

// The damaged member has the newest log, and a sound one lags behind a compaction.
func TestMajorityOutvotesNewestLog(t *testing.T) {
	c := newCluster(t, 3)
	c.swapAll(c.etcd)
	c.put(0, "secret", "password")
	c.swap(0, c.ours)
	c.put(1, "late", "")
	must(c.client(1).Compact(c.ctx(), 3))
	for range 20 {
		c.put(1, "more than one piece", strings.Repeat("x", 1<<20))
	}
	leader := 1
	if status := must(c.client(2).Status(c.ctx(), c.members[2].Endpoint())); status.Leader == status.Header.MemberId {
		leader = 2
	}
	follower := 3 - leader
	c.put(follower, "late", "write")
	c.stop(follower)
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, _ = c.client(leader).Put(ctx, "never acknowledged", "")
	c.stop(leader)
	sound := must(os.ReadFile(c.path(follower, "member/snap/db")))
	for i := 1; i < 3; i++ {
		c.damage(i, "password")
		c.swap(i, c.ours)
	}
	for i := range 3 {
		c.awaitPage(i, "/readyz?verbose", "no majority agrees")
	}
	c.stop(follower)
	require.NoError(t, os.WriteFile(c.path(follower, "member/snap/db"), sound, 0o600))
	c.swap(follower, c.ours)
	c.awaitHealth()
	require.Equal(t, "passwordwrite", c.value(leader, "secret")+c.value(0, "late"))
	require.Contains(t, c.log(leader), "differs from the majority")
}

func TestMounts(t *testing.T) {
	t.Parallel()
	for sub, isRefused := range map[string]bool{"member/snap": true, "member/stray": true, "overlay": true, "member/wal": false} {
		t.Run(sub, func(t *testing.T) {
			c := newCluster(t, 1)
			c.swapAll(c.etcd)
			c.put(0, "a", "1")
			want := c.dump(0)
			c.stop(0)
			dir := c.path(0, strings.TrimPrefix(sub, "overlay"))
			require.NoError(t, os.MkdirAll(dir, 0o700))
			args := []string{"--bind", dir, dir}
			if sub == "overlay" {
				args = []string{"-t", "overlay", "-o", "redirect_dir=off,lowerdir=" + dir + ",upperdir=" + t.TempDir() + ",workdir=" + t.TempDir(), "overlay", dir}
			}
			if err := exec.Command("mount", args...).Run(); err != nil {
				t.Skip("cannot mount:", err)
			}
			t.Cleanup(func() { require.NoError(t, errors.Join(c.members[0].Kill(), syscall.Unmount(dir, syscall.MNT_DETACH))) })
			c.swapAll(c.etcd)
			if isRefused {
				require.Contains(t, c.run(1, c.checkArgs(0)...), "mount point or an overlay")
				require.Regexp(t, "unchanged.*mount point or an overlay", c.refusal(0, c.ours))
			} else {
				c.run(0, c.checkArgs(0)...)
				c.swapAll(c.ours)
				c.run(0, "revert", c.path(0, ""))
			}
			c.swapAll(c.etcd)
			c.requireAll(want)
		})
	}
}
