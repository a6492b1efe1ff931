package mirror

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// The former source still runs, and the mirror has learned its members.
func TestFollowsChangedFlag(t *testing.T) {
	begin(t)
	former := startSource(t, sourceConfig{})
	former.put("former", "1")
	m := startMirror(former)
	m.awaitInStep(former)
	m.stop()
	s := startSource(t, sourceConfig{})
	s.put("new", "1")
	m.args = s.fromFlags(s.members...)
	m.start()
	// The former members are forgotten, or they would lead back.
	m.awaitState(stopped)
	require.NoError(t, checkSameContents(t.Context(), former.client, m.client))
	_, err := m.try("mirror", "reset")
	require.ErrorContains(t, err, "--yes")
	require.Contains(t, m.run("mirror", "reset", "--dry-run"), "would move to "+m.dir)
	m.reset()
	m.awaitInStep(s)
	_, err = m.try("mirror", "reset", "--yes")
	require.ErrorContains(t, err, "needs no new copy")
}

// A restore that raises the revision, and has lost only new keys, looks like deletions in a gap.
func TestStopsAtRaisedRevision(t *testing.T) {
	begin(t)
	for _, cfg := range []sourceConfig{{}, {isPebbledash: true}} {
		s := startSource(t, cfg)
		s.put("kept", "1")
		file := saveSnapshot(t, s.client)
		s.put("lost", "1")
		m := startMirror(s)
		m.awaitInStep(s)
		s.kill(s.members...)
		if cfg.isPebbledash {
			s.replaceData(file, s.token)
		} else {
			s.replaceData(file, s.token, "--bump-revision=1000", "--mark-compacted")
		}
		m.awaitState(stopped)
		m.kill()
		m.start()
		m.awaitState(stopped)
		keys, err := readKeys(t.Context(), m.client, 0)
		require.NoError(t, err)
		require.Contains(t, keys, "lost")
	}
}

// The previous release has set a copy aside by itself. Both copies keep their keys, users and histories.
func TestOpensDirectoryOfPreviousRelease(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasAuth: true})
	m := newMirror(t, nil, s.fromFlags(s.members...)...)
	m.program = server.Peer(t, "pebbledash-last").Path
	m.start()
	m.logIn()
	fill := func(text string) contents {
		s.grant(1, 3600)
		s.put(witnessKey, configMap("witness", text))
		m.awaitInStep(s)
		last := s.put(witnessKey, configMap("witness", "replaced"), clientv3.WithLease(1))
		m.awaitInStep(s)
		s.compact(last)
		m.awaitCompacted(last)
		all, err := readContents(t.Context(), s.client)
		require.NoError(t, err)
		return all
	}
	first := fill("first-text")
	s.cut(false)
	s.kill(s.members...)
	s.replaceData("", s.token)
	s.heal()
	dir := m.awaitStatus("an earlier copy", func(st status) bool { return len(st.EarlierCopies) == 1 }).EarlierCopies[0]
	second := fill("second-text")
	m.kill()

	s.cut(false)
	m.program = target.Path
	earlier := newMirror(t, nil)
	earlier.dir = dir
	for text, c := range map[string]struct {
		*mirror
		want contents
	}{"first-text": {earlier, first}, "second-text": {m, second}} {
		c.start()
		c.logIn()
		got, err := readContents(t.Context(), c.client)
		require.NoError(t, err)
		require.Equal(t, c.want, got)
		require.Contains(t, c.run("history", "versions", witnessKey, "-w", "yaml"), text)
	}
	s.heal()
	s.put("later", "1")
	require.Equal(t, []string{dir}, m.awaitInStep(s).EarlierCopies)
	m.run("mirror", "compare")
}

func TestLosesOnlyKnownMemberInFirstCopy(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasThreeMembers: true})
	for i := range 3 {
		s.put(fmt.Sprint("large/", i), strings.Repeat("v", 1<<20))
	}
	m := newMirror(t, nil, append(s.fromFlags(s.members[0]), "--snapshot-rate=4MiB")...)
	m.start()
	m.awaitStatus("the copy to begin", func(st status) bool { return st.State != waiting })
	s.links[s.members[0]].cut(false)
	s.put("later", "1")
	m.awaitInStep(s)
}

func TestReplacesDamagedCopy(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	s.put("kept", "1")
	m := startMirror(s)
	m.awaitInStep(s)
	m.stop()
	server.Damage(t, m.dir+"/member/state/*.sst", 10)
	m.start()
	m.awaitStatus("an earlier copy", func(st status) bool { return len(st.EarlierCopies) == 1 })
	m.awaitInStep(s)
}

// The changes that fill a gap are not the source's, so no watch may get them.
func TestWatchEndsAtGap(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	last := s.put("deleted", "1")
	m := startMirror(s)
	m.awaitInStep(s)
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	watch := m.client.Watch(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithRev(last+1), clientv3.WithCreatedNotify())
	require.True(t, (<-watch).Created)

	s.cut(false)
	s.put("a", "1")
	s.do(func(ctx context.Context) error { return errorOf(s.client.Delete(ctx, "deleted")) })
	s.put("a", "2")
	s.compact(s.put("a", "3"))
	s.heal()
	require.ErrorIs(t, firstAnswer(watch), rpctypes.ErrCompacted)
}

// An undo compares the past with the present, so the history has the source's last change, or else warns.
func TestHistoryAwaitsSource(t *testing.T) {
	begin(t)
	const warning = "behind its source"
	s := startSource(t, sourceConfig{})
	s.put(witnessKey, configMap("witness", "first"))
	m := startMirror(s)
	m.awaitInStep(s)
	for i := range 10 {
		text := fmt.Sprint("text-", i)
		s.put(witnessKey, configMap("witness", text))
		require.Regexp(t, text+"|"+warning, m.run("history", "versions", witnessKey, "-w", "yaml"))
	}
	s.cut(false)
	require.Contains(t, m.run("history", "versions", witnessKey), warning)
}

// The changes that arrive during a replay wait in the spool. They outlast whatever happens to the source meanwhile.
func TestKeepsReceivedChanges(t *testing.T) {
	begin(t)
	for name, lose := range map[string]func(*source){
		"silent": func(s *source) { s.cut(true) },
		"wiped": func(s *source) {
			s.kill(s.members...)
			s.replaceData("", s.token)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startSource(t, sourceConfig{})
			for i := range 24 {
				s.put(fmt.Sprint("large/", i), strings.Repeat("v", 1<<20))
			}
			m := startMirror(s, "--snapshot-rate=1MiB")
			// The watch has been silent for seconds by then, so its first changes wait for a check.
			m.awaitStatus("the replay", func(st status) bool { return st.Revision > 1 })
			events := s.sentEvents()
			// The second put is sent when the first one has left etcd.
			last := s.put("received", "1")
			s.put("maybe", "1")
			await(t, "the events to be sent", func(context.Context) error {
				if s.sentEvents() < events+2 {
					return errors.New("they are not")
				}
				return nil
			})
			before := m.awaitStatus("an answer", func(status) bool { return true })
			st := m.awaitStatus("the replay to go on", func(st status) bool { return st.Revision > before.Revision })
			require.Less(t, st.Revision, last, "the replay has ended too early")
			lose(s)
			await(t, "the promotion", func(context.Context) error { return errorOf(m.try("mirror", "promote", "--yes", "--source-lost")) })
			r, err := m.client.Get(t.Context(), "received")
			require.NoError(t, err)
			require.Len(t, r.Kvs, 1)
		})
	}
}

// A mistyped --from must not make a running source look dead.
func TestNoPromotionAfterMistypedSource(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	s.put("kept", "1")
	m := startMirror(s)
	m.awaitInStep(s)
	m.stop()
	m.args = []string{"--from=" + freeURL(t, "http")}
	m.start()
	m.awaitState(waiting)
	_, err := m.try("mirror", "promote", "--yes")
	require.ErrorContains(t, err, "still answers at "+s.links[s.members[0]].url)
}

// A source that was restored before the migration has more revisions than entries in its log.
func TestResumesFirstCopyOfRestoredSource(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	for i := range 100 {
		s.put(fmt.Sprint("large/", i), strings.Repeat("v", 100<<10))
	}
	file := saveSnapshot(t, s.client)
	s.kill(s.members...)
	s.replaceData(file, s.token)
	m := startMirror(s, "--snapshot-rate=2MiB")
	m.awaitStatus("a part of the copy", func(st status) bool { return st.Revision > 1 })
	m.kill()
	require.NoError(t, os.RemoveAll(filepath.Join(m.dir, "incoming")))
	m.args = s.fromFlags(s.members...)
	m.start()
	m.awaitInStep(s)
}
