package mirror

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// promote ends a sequence: the source makes changes that the mirror misses, and dies.
//
// REQUIRES: the mirror has settled.
func (p *play) promote() {
	s := p.source
	m := p.mirror
	ctx, cancel := context.WithTimeout(p.t.Context(), hangTimeout)
	defer cancel()
	want, err := readContents(ctx, s.client)
	require.NoError(p.t, err)
	mirrored := p.timeline().last
	// The client resumes this watch when the mirror restarts.
	watch := m.client.Watch(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithRev(mirrored+1), clientv3.WithCreatedNotify())
	require.True(p.t, (<-watch).Created)

	s.cut(p.rng.IntN(2) == 0)
	s.put("lost", "1")
	p.write(10)
	_, err = m.try("mirror", "promote", "--yes")
	require.ErrorContains(p.t, err, "--source-lost", "silence has passed for death")
	s.kill(s.members...)
	s.heal()
	if p.rng.IntN(2) == 0 {
		p.interruptPromotion()
	} else {
		m.run("mirror", "promote", "--yes", "--source-lost")
	}

	got, err := readContents(ctx, m.client)
	require.NoError(p.t, err)
	require.Equal(p.t, want, got)
	written, err := m.client.Put(ctx, "promoted", "1")
	require.NoError(p.t, err)
	for _, l := range p.timelines {
		require.Greater(p.t, written.Header.Revision, l.last)
	}
	require.ErrorIs(p.t, firstAnswer(watch), rpctypes.ErrCompacted, "the watch from before")
	for _, revision := range []int64{mirrored, mirrored + 1, p.timeline().last + 1} {
		watch := m.client.Watch(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithRev(revision))
		require.ErrorIs(p.t, firstAnswer(watch), rpctypes.ErrCompacted, "a watch from revision %d", revision)
	}

	s.start(s.members...)
	s.put("lost", "2")
	m.kill()
	m.start()
	m.awaitStatus("a word about the source's return", func(st status) bool { return st.State == promoted && st.SourceReturned })
	m.awaitMetric("pebbledash_mirror_source_returned", func(n float64) bool { return n == 1 })
	again, err := m.client.Put(ctx, "promoted", "2")
	require.NoError(p.t, err)
	require.Less(p.t, again.Header.Revision-written.Header.Revision, int64(1000), "the restart has raised the revision again")
	lost, err := m.client.Get(ctx, "lost")
	require.NoError(p.t, err)
	require.Empty(p.t, lost.Kvs)
	require.Regexp(p.t, `"error".*is running again`, m.log())
}

func firstAnswer(watch clientv3.WatchChan) error {
	r, ok := <-watch
	if !ok {
		return errors.New("the watch has ended without an answer")
	}
	return r.Err()
}

// interruptPromotion kills the mirror at some step of a promotion. If that has undone the promotion, it is repeated.
func (p *play) interruptPromotion() {
	m := p.mirror
	cmd := exec.Command(target.Path, slices.Concat([]string{"mirror", "promote", "--yes", "--source-lost"}, m.clientFlags)...)
	exited := server.RunProgram(p.t, cmd, filepath.Join(p.t.TempDir(), "promote.log"))
	p.pause()
	m.kill()
	_ = cmd.Process.Kill()
	<-exited
	m.start()
	if st := m.awaitStatus("an answer", func(status) bool { return true }); st.State != promoted {
		m.run("mirror", "promote", "--yes", "--source-lost")
	}
}

func TestPromotionAndGrowth(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	s.put("kept", "1")
	m := startMirror(s, "--name=m1")
	m.awaitInStep(s)

	link := s.links[s.members[0]]
	_, err := m.try("mirror", "promote", "--yes", "--source-lost")
	require.ErrorContains(t, err, "still answers at "+link.url)
	s.kill(s.members...)
	_, err = m.try("mirror", "promote", "--yes")
	require.ErrorContains(t, err, link.url+" accepts connections, as a proxy")
	link.CloseListener()
	_, err = m.try("mirror", "promote")
	require.ErrorContains(t, err, "--yes")
	m.run("mirror", "promote", "--dry-run")
	checkRefusesWrites(t, m)

	m.run("mirror", "promote", "--yes")
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	require.NoError(t, errorOf(m.client.Put(ctx, "new", "1")))
	m.stop()
	m.start()
	m.awaitState(promoted)

	admin := etcdclient.Connect(t, nil, m.clientURL)
	var others server.Cluster
	for _, name := range []string{"m2", "m3"} {
		cfg := server.Config{Binary: target.Path, Name: name, PeerURL: freeURL(t, "http"), Args: []string{"--initial-cluster-state=existing"}}
		require.NoError(t, admin.Add(ctx, cfg.PeerURL, true))
		id, initialCluster, err := admin.Find(ctx, name, cfg.PeerURL)
		require.NoError(t, err)
		cfg.InitialCluster = initialCluster
		others = append(others, server.Run(t, cfg))
		require.NoError(t, admin.Promote(ctx, id))
	}
	m.kill()
	c := etcdclient.New(t, clientv3.Config{}, others.Endpoints()...)
	await(t, "a write without the first member", func(ctx context.Context) error { return errorOf(c.Put(ctx, "newer", "1")) })
	m.start()
	await(t, "the first member to catch up", func(ctx context.Context) error { return checkSameContents(ctx, c, m.client) })
	keys, err := readKeys(ctx, c, 0)
	require.NoError(t, err)
	require.Contains(t, keys, `"kept"="1"`)
}

// A mirror that has nothing must not become an empty store.
func TestNoPromotionBeforeFirstCopy(t *testing.T) {
	begin(t)
	m := newMirror(t, nil, "--from="+freeURL(t, "http"))
	m.start()
	m.awaitState(waiting)
	_, err := m.try("mirror", "promote", "--yes")
	require.ErrorContains(t, err, "no complete copy")
}

// The mirror and its source die while the mirror fills a gap. Half a gap is a state that the source has never had.
func TestNoPromotionOfHalfAGap(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	s.put("deleted", "1")
	m := startMirror(s, "--snapshot-rate=4MiB")
	before := m.awaitInStep(s)
	m.kill()
	s.do(func(ctx context.Context) error { return errorOf(s.client.Delete(ctx, "deleted")) })
	for i := range 10 {
		s.put(fmt.Sprint("large/", i), strings.Repeat("v", 1<<20))
	}
	s.compact(s.revision())
	want, err := readKeys(t.Context(), s.client, 0)
	require.NoError(t, err)

	m.start()
	m.awaitStatus("a part of the gap", func(st status) bool { return st.Revision > before.Revision })
	m.kill()
	s.kill(s.members...)
	m.start()
	await(t, "the promotion", func(context.Context) error { return errorOf(m.try("mirror", "promote", "--yes", "--source-lost")) })
	got, err := readKeys(t.Context(), m.client, 0)
	require.NoError(t, err)
	require.Equal(t, want, got)
}

func TestPromotionOfEarlierCopy(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	s.put("kept", "1")
	m := startMirror(s)
	m.awaitInStep(s)
	want, err := readContents(t.Context(), s.client)
	require.NoError(t, err)
	s.kill(s.members...)
	s.replaceData("", s.token)

	earlier := newMirror(t, nil)
	earlier.dir = m.reset()
	earlier.start()
	earlier.awaitState(ended)
	checkRefusesWrites(t, earlier)
	s.kill(s.members...)
	earlier.run("mirror", "promote", "--yes", "--source-lost")
	got, err := readContents(t.Context(), earlier.client)
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.NoError(t, errorOf(earlier.client.Put(t.Context(), "new", "1")))
}

func TestPlannedMove(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	s.grant(1, 3600)
	s.put("kept", "1", clientv3.WithLease(1))
	m := startMirror(s)
	m.awaitInStep(s)
	last := s.put("kept", "2")
	run(t, target.Path, append(s.fromFlags(s.members...), "migrate", "finish", "--to="+m.clientURL, "--work-dir="+t.TempDir())...)
	require.NoError(t, checkSameContents(t.Context(), s.client, m.client))

	// The revisions continue, also after a restart, whatever the source does.
	for i := range int64(2) {
		m.awaitState(promoted)
		r, err := m.client.Put(t.Context(), "new", fmt.Sprint(i))
		require.NoError(t, err)
		require.Equal(t, last+1+i, r.Header.Revision)
		s.put("late", "1")
		m.stop()
		m.start()
	}
	m.awaitState(promoted)
	late, err := m.client.Get(t.Context(), "late")
	require.NoError(t, err)
	require.Empty(t, late.Kvs)
	require.NoError(t, errorOf(m.client.MemberAddAsLearner(t.Context(), []string{freeURL(t, "http")})))
}
