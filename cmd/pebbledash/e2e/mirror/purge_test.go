package mirror

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/member"
)

// leak writes a config map with a random text, which it returns.
func (s *source) leak() string {
	text := rand.Text()
	s.put(settingsKey, configMap("settings", text))
	return text
}

// awaitErased waits until the mirror has finished its purges, and checks that its history lacks the text.
func (m *mirror) awaitErased(purges int, text string) {
	m.t.Helper()
	await(m.t, "the purge", func(context.Context) error {
		number, err := os.ReadFile(filepath.Join(m.dir, member.FolderName, "PURGED"))
		if err == nil && string(number) != fmt.Sprint(purges) {
			err = fmt.Errorf("it has finished %q", number)
		}
		return err
	})
	require.NotContains(m.t, m.versions(), text)
}

func (m *mirror) versions() string {
	m.t.Helper()
	out, _ := m.try("history", "versions", settingsKey, "-w", "yaml") // It fails for purged values.
	require.Contains(m.t, out, "settings")
	return out
}

// TestPurgeAtMirror purges a mirror whose source has compacted nothing. The mirror must go on following, and comparing.
func TestPurgeAtMirror(t *testing.T) {
	begin(t)
	for _, cfg := range []sourceConfig{{}, {isPebbledash: true}} {
		s := startSource(t, cfg)
		leaked := s.leak()
		m := startMirror(s)
		s.put(settingsKey, configMap("settings", "rotated"))
		m.awaitInStep(s)
		require.Contains(t, m.versions(), leaked)
		out := m.run("history", "purge", settingsKey, "--yes")
		require.Contains(t, out, "erased 1 old values")
		require.Contains(t, out, "does not reach its source")
		m.awaitErased(1, leaked)
		m.run("mirror", "compare")

		for _, writes := range []int{0, 3} {
			m.kill()
			for range writes {
				s.put("/other", "value")
			}
			m.start()
			require.Empty(t, m.awaitInStep(s).EarlierCopies)
			require.NotContains(t, m.versions(), leaked)
			m.run("mirror", "compare")
		}
		run(t, target.Path, "migrate", "finish", "--from="+s.links[s.members[0]].url, "--to="+m.clientURL, "--work-dir="+t.TempDir())
	}
}

// TestMirrorFollowsPurges purges a Pebbledash while its mirror runs, and while it is away.
func TestMirrorFollowsPurges(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{isPebbledash: true})
	purge := func() {
		s.put(settingsKey, configMap("settings", "rotated"))
		run(t, target.Path, "history", "purge", settingsKey, "--yes", "--endpoints="+strings.Join(s.client.Endpoints(), ","))
	}
	m := startMirror(s)
	for n, isAway := range []bool{false, true} {
		leaked := s.leak()
		m.awaitInStep(s)
		require.Contains(t, m.versions(), leaked)
		if isAway {
			m.stop()
		}
		purge()
		if isAway {
			// The mirror never sees the version that has replaced the leaked one.
			s.compact(s.put(settingsKey, configMap("settings", "later")))
			m.start()
		}
		m.awaitInStep(s)
		m.awaitErased(n+1, leaked)
	}
	m.run("mirror", "compare")
}

// setAside stops the mirror, and makes its copy an earlier one, which it returns.
func (m *mirror) setAside() string {
	m.t.Helper()
	m.stop()
	dir := filepath.Join(m.dir, "earlier", "20270101T000000Z")
	require.NoError(m.t, os.MkdirAll(dir, 0o700))
	require.NoError(m.t, os.WriteFile(filepath.Join(dir, "MIRROR"), []byte(`{"earlier":true}`), 0o600))
	require.NoError(m.t, os.Rename(filepath.Join(m.dir, member.FolderName), filepath.Join(dir, member.FolderName)))
	return dir
}

// TestEarlierCopyChangesOnlyByPurge serves an earlier copy with flags that would delete its history.
func TestEarlierCopyChangesOnlyByPurge(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	m := startMirror(s)
	leaked := s.leak()
	s.put(settingsKey, configMap("settings", "rotated"))
	seen := m.seenMoment(s)
	compacted := s.put("/other", "value")
	m.awaitInStep(s)
	s.compact(compacted)
	m.awaitCompacted(compacted)
	dir := m.setAside()
	ended := nextMillisecond()

	m.start()
	m.awaitInStep(s)
	out, err := m.try("history", "purge", settingsKey, "--yes")
	require.Error(t, err, out)
	require.Contains(t, out, "NOT ERASED: "+dir+" is an earlier copy")

	earlier := newMirror(t, nil)
	earlier.dir = dir
	for _, flag := range []string{"--history=false", "--history-retention=24h,configmaps#0", "--history-max-bytes=0", "--history=true"} {
		if earlier.process != nil {
			earlier.stop()
		}
		earlier.args = []string{flag}
		earlier.start()
		earlier.awaitStatus("the earlier copy", func(status) bool { return true })
		require.Contains(t, earlier.versions(), leaked, flag)
	}
	earlier.requireSettings(seen, "rotated")
	earlier.requireUnseen(ended, compacted)
	earlier.run("history", "purge", settingsKey, "--yes")
	earlier.awaitErased(1, leaked)
}
