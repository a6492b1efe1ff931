package mirror

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// A restore replaces the data of all members of the source.
type restore struct {
	// isEmpty uses no snapshot.
	isEmpty bool
	// hasOtherID gives the cluster another token.
	hasOtherID bool
	// isBumped raises the revision, and marks it as compacted.
	isBumped bool
	// runsAhead hides the source from the mirror until it has passed its old revision. isCompacted then compacts it.
	runsAhead, isCompacted bool
}

func drawRestore(rng *rand.Rand) restore {
	r := restore{isEmpty: rng.IntN(4) == 0, hasOtherID: rng.IntN(3) == 0, runsAhead: rng.IntN(2) == 0}
	r.isBumped = !r.isEmpty && rng.IntN(3) == 0
	r.isCompacted = r.runsAhead && rng.IntN(3) == 0
	return r
}

// replaceData restores the file, or else empties the members.
//
// REQUIRES: no member is running.
func (s *source) replaceData(file, token string, flags ...string) {
	tool := target.Path
	if !s.isPebbledash {
		tool = etcdProgram(s.t, "etcdutl")
	}
	s.token = token
	s.rootPassword = password
	for _, m := range s.members {
		require.NoError(s.t, os.RemoveAll(m.DataDir()))
		m.AddArgs("--initial-cluster-state=new", "--initial-cluster-token="+token)
		if file != "" {
			run(s.t, tool, append([]string{
				"snapshot", "restore", file, "--data-dir=" + m.DataDir(), "--name=" + m.Name(), "--initial-cluster-token=" + token,
				"--initial-cluster=" + m.Config().InitialCluster, "--initial-advertise-peer-urls=" + m.PeerURL(),
			}, flags...)...)
		}
	}
	s.start(s.members...)
	if file == "" {
		s.setUp()
	}
}

// witnessKey is written before each snapshot, and before each restore. So each restore from a snapshot rolls a key back.
// If it only lost new keys, a restore that is compacted since could look like deletions in a gap.
const witnessKey = "/registry/configmaps/shop/witness"

func (p *play) restore(in incident) (check func()) {
	s := p.source
	r := in.restore
	witness := fmt.Sprint("lost-", p.rng.Uint32())
	s.put(witnessKey, configMap("witness", witness))
	s.put(witnessKey, configMap("witness", p.value()))
	var before status
	if !in.isHasty {
		p.awaitKeys() // A random compaction must not put the witness into a gap.
	}
	p.write(pick(p.rng, 0, 3))
	if !in.isHasty {
		before = p.awaitKeys()
		if p.rng.IntN(3) == 0 {
			// Now only the history has the witness.
			s.compact(p.timeline().last)
			p.mirror.awaitCompacted(p.timeline().last)
		}
	}
	if p.hasNewMembers {
		// A cluster with another ID counts only at the URLs that the operator has named.
		p.hasNewMembers = false
		p.mirror.args[slices.IndexFunc(p.mirror.args, func(arg string) bool { return strings.HasPrefix(arg, "--from=") })] = s.fromFlags(s.members...)[0]
		p.mirror.kill()
		p.mirror.start()
	}
	end := func() {}
	if r.runsAhead {
		end = p.beginAbsence(in.absence)
	}
	old := p.timeline()
	s.kill(s.members...)
	old.ended = clock.Real{}.Now()

	file := pick(p.rng, p.snapshots[len(p.snapshots)-1], pick(p.rng, p.snapshots...))
	if r.isEmpty {
		file = ""
	}
	token := s.token
	if r.hasOtherID {
		token += "-other"
	}
	var flags []string
	if r.isBumped {
		flags = []string{"--bump-revision=1000000", "--mark-compacted"}
	}
	s.replaceData(file, token, flags...)
	p.beginTimeline()
	p.mayStop = true
	// After a bump, an older snapshot can be too far behind.
	for r.runsAhead && p.timeline().last <= old.last && old.last-p.timeline().last < 1000 {
		p.write(1)
	}
	if r.isCompacted {
		p.write(3)
		s.compact(p.timeline().last)
	}
	if s.hasProxy {
		// grpc-proxy keeps the watch of a silent client, even if the restore has ended it, and joins all new watches to it.
		for _, l := range s.links {
			l.CutSilent()
		}
	}
	end()
	return func() {
		if !in.isHasty {
			p.checkEarlierCopy(before, old, witness)
		}
	}
}

// splice restores the source behind its proxy, which keeps the mirror's watch open. The proxy is suspended until the source has
// passed its old revision.
func (p *play) splice() (check func()) {
	s := p.source
	witness := fmt.Sprint("lost-", p.rng.Uint32())
	s.put(witnessKey, configMap("witness", witness))
	s.put(witnessKey, configMap("witness", p.value()))
	before := p.awaitKeys()
	old := p.timeline()
	require.NoError(p.t, s.proxy.Signal(syscall.SIGSTOP))
	s.kill(s.members...)
	old.ended = clock.Real{}.Now()
	s.replaceData(p.snapshots[len(p.snapshots)-1], s.token)
	p.beginTimeline()
	p.mayStop = true
	for range 5 {
		s.put(p.key(), p.value())
	}
	p.record()
	require.NoError(p.t, s.proxy.Signal(syscall.SIGCONT))
	return func() { p.checkEarlierCopy(before, old, witness) }
}

// checkEarlierCopy checks that the mirror keeps what it had before a restore, and that a reset sets it aside.
func (p *play) checkEarlierCopy(before status, old *timeline, witness string) {
	isAfterGap := func(st status) bool { return len(st.Gaps) > len(before.Gaps) && st.State == inStep }
	st := p.mirror.awaitStatus("the mirror to notice the restore", func(st status) bool {
		require.Equal(p.t, before.EarlierCopies, st.EarlierCopies, "the mirror has given up its copy")
		require.False(p.t, st.State == inStep && st.Revision > before.Revision && !isAfterGap(st), "the mirror has spliced two histories")
		return st.State == stopped || isAfterGap(st)
	})
	if st.State != stopped {
		// Writes and deletions in a gap would have led to the same keys. The copy goes on, and keeps its history.
		require.False(p.t, p.hasRolledBack(old), "%v", st)
		require.Contains(p.t, p.mirror.run("history", "versions", witnessKey, "-w", "yaml"), witness)
		return
	}
	p.checkKeepsCopy(before, "the mirror to stay stopped", func(st status) bool { return st.State == stopped })
	p.mirror.run("mirror", "promote", "--dry-run", "--source-lost")
	dir := p.mirror.reset()
	p.awaitKeys()
	p.mirror.awaitMetric("pebbledash_mirror_earlier_copies", func(n float64) bool { return n == float64(len(st.EarlierCopies)+1) })

	p.earlierCopies++
	earlier := newMirror(p.t, p.authority, "--trusted-ca-file="+p.authority.Path("ca.crt"), "--client-cert-auth", "--client-cert-allowed-cn=root")
	earlier.dir = dir
	earlier.start()
	defer earlier.kill()
	earlier.awaitState(ended)
	var keys string
	await(p.t, "the earlier copy's keys", func(ctx context.Context) (err error) {
		keys, err = readKeys(ctx, earlier.client, 0)
		return err
	})
	require.Equal(p.t, old.keys[old.last], keys, "the earlier copy")
	require.Contains(p.t, earlier.run("history", "versions", witnessKey, "-w", "yaml"), witness)
}

// hasRolledBack reports whether the source has a key that is not newer than the old timeline's end, and differs from it.
func (p *play) hasRolledBack(old *timeline) bool {
	var keys string
	await(p.t, "the source's older keys", func(ctx context.Context) (err error) {
		keys, err = readKeys(ctx, p.source.client, 0, clientv3.WithMaxModRev(old.last))
		return err
	})
	return slices.ContainsFunc(slices.Collect(strings.Lines(keys)), func(key string) bool { return !strings.Contains(old.keys[old.last], key) })
}
