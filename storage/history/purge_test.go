package history_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/route"
)

// A purge that is repeated after a crash changes the selected values, and nothing else.
func TestPurgeAfterCrash(t *testing.T) {
	h := newTimeline(1)
	m := newMember(t, h, nil)
	for range 40 {
		h.write(time.Minute, "/registry/pods/a/b", "/registry/secrets/a/b")
	}
	h.compact(h.rev)
	m.apply()
	m.scrub(1000, nil)
	var crashes []*engine.MemFS
	isPurged := func(key []byte, rev int64) bool { return strings.Contains(string(key), "secrets") && rev <= 30 }
	require.NoError(t, m.history.Purge(t.Context(), func(key []byte, rev int64) bool {
		if rev%10 == 0 {
			crashes = append(crashes, m.crashClone())
		}
		return isPurged(key, rev)
	}))
	for _, v := range h.all {
		if v.value != deleted && isPurged([]byte(v.key), v.rev.Main) {
			v.value = history.PurgedValue
		}
	}
	want := h.want(func(*version) bool { return true })
	require.Equal(t, want, m.read(prefix("/"), time.Time{}, history.MaxTime, true))
	require.Greater(t, len(crashes), 2)
	for _, fs := range crashes {
		m.crash(fs)
		m.scrub(1000, nil)
		require.NoError(t, m.history.Purge(t.Context(), isPurged))
		require.Equal(t, want, m.read(prefix("/"), time.Time{}, history.MaxTime, true))
	}
}

func TestLimitsApplyToLaterControlPlanes(t *testing.T) {
	h := newTimeline(1)
	planes := route.NewPlanes("/registry")
	m := newMember(t, h, func(c *history.Config) { c.Planes = planes })
	for range 10 {
		h.write(time.Second, "/k8s/events/a/b", "/k8s/pods/a/b")
	}
	h.compact(h.rev)
	m.apply()
	m.scrub(1000, nil)
	stored := func(path string) []string {
		require.NoError(t, m.history.Trim(t.Context()))
		return m.read(prefix(path), time.Time{}, history.MaxTime, false)
	}
	require.NotEmpty(t, stored("/k8s/events/"))
	planes.Observe([]byte("/k8s/" + route.MarkerPath))
	require.Empty(t, stored("/k8s/events/"))
	require.NotEmpty(t, stored("/k8s/pods/"))
}
