package history_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/history"
)

// writeRounds makes one scrub after each pause. Each has versions of two sections.
func (m *member) writeRounds(n int, pause time.Duration) {
	for range n {
		m.h.write(pause, "/registry/pods/a/a", "/registry/pods/a/b", "/registry/secrets/a/b")
		m.h.compact(m.h.rev)
		m.apply()
		m.scrub(1000, nil)
	}
}

func (m *member) numTables() (n int) {
	names, _ := m.fs.List("history")
	for _, name := range names {
		if strings.HasSuffix(name, ".sst") {
			n++
		}
	}
	return n
}

func (m *member) awaitAtMostTables(n int) {
	m.t.Helper()
	require.Eventually(m.t, func() bool { return m.numTables() <= n }, time.Minute, time.Millisecond)
}

func withShortLivedSecrets(c *history.Config) {
	c.Resources["secrets"] = history.Limits{Retention: time.Hour, MaxBytes: 1 << 30}
}

// The tables that an earlier process has left are joined. Their versions stay, and can be purged and expire.
func TestPiledUpTablesAreJoined(t *testing.T) {
	h := newTimeline(1)
	m := newMember(t, h, withShortLivedSecrets)
	m.writeRounds(59, 30*time.Second) // in three slots
	require.Greater(t, m.numTables(), 100)
	m.crash(m.crashClone())
	m.scrub(1000, nil)
	stored := func(path string) []string { return m.read(prefix(path), time.Time{}, history.MaxTime, false) }
	before := stored("/")
	require.NoError(t, m.history.JoinTables(t.Context()))
	m.awaitAtMostTables(3*2 + 2)
	require.Equal(t, before, stored("/"))
	m.crash(m.fs.CrashClone(engine.CrashCloneCfg{}))
	require.Equal(t, before, stored("/"))

	require.NoError(t, m.history.Purge(t.Context(), func(key []byte, _ int64) bool { return strings.Contains(string(key), "secrets") }))
	require.NotContains(t, strings.Join(stored("/registry/secrets/"), ""), "xx")
	pods := stored("/registry/pods/")
	for _, c := range []struct {
		after time.Duration
		want  []string
	}{{2 * time.Hour, pods}, {day, nil}} {
		h.time = h.time.Add(c.after)
		m.apply()
		require.NoError(t, m.history.Trim(t.Context()))
		require.Equal(t, c.want, stored("/"))
	}
}

// Frequent compactions leave a bounded number of tables, even if Run's ticker never fires.
func TestTablesDoNotPileUp(t *testing.T) {
	h := newTimeline(2)
	m := newMember(t, h, withShortLivedSecrets)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { m.history.Run(ctx) })
	for range 30 {
		m.writeRounds(10, time.Millisecond)
		m.awaitAtMostTables(2 + 2*16 + 18) // the needed ones, the surplus before and after a join, and the other rows
	}
	require.Equal(t, h.want(func(*version) bool { return true }), m.read(prefix("/"), time.Time{}, history.MaxTime, true))
}
