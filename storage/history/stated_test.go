package history_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/history"
)

// reopen opens the history anew with a changed configuration, trims it, and returns its versions.
func (m *member) reopen(change func(*history.Config)) []string {
	m.t.Helper()
	require.NoError(m.t, m.history.Close())
	change(&m.cfg)
	cfg := m.cfg
	cfg.Inherit()
	var err error
	m.history, err = history.Open(cfg)
	require.NoError(m.t, err)
	return m.trimmed()
}

func (m *member) trimmed() []string {
	m.t.Helper()
	require.NoError(m.t, m.history.Trim(m.t.Context()))
	return m.read(all, time.Time{}, history.MaxTime, false)
}

func TestMissingLimitsDeleteNothing(t *testing.T) {
	for name, damage := range map[string]func(*member) error{
		"recorded":     func(*member) error { return nil },
		"last release": func(m *member) error { return m.fs.Remove("history/LIMITS") },
		"unreadable":   func(m *member) error { return m.fs.Rename("history/LOCK", "history/LIMITS") },
	} {
		t.Run(name, func(t *testing.T) {
			h := newTimeline(1)
			m := newMember(t, h, func(cfg *history.Config) {
				cfg.Limits.Retention = 7 * day
				cfg.Resources = map[string]history.Limits{"events": {Retention: 3 * day, MaxBytes: 1 << 30}}
			})
			for range 12 {
				h.writeValue(4*time.Hour, func() string { return h.randomDigits(4000) }, "/registry/pods/a", "/registry/events/a", "other")
			}
			m.scrubAll()
			before := m.trimmed()
			require.NoError(t, damage(m))
			for range 2 {
				require.Equal(t, before, m.reopen(func(cfg *history.Config) {
					cfg.Limits = history.Limits{Retention: day, MaxBytes: 10 << 10}
					cfg.Resources = map[string]history.Limits{"events": {MaxBytes: 10 << 10}}
					cfg.InheritsRetention = true
					cfg.InheritsMaxBytes = true
				}))
			}
			stated := m.reopen(func(cfg *history.Config) { cfg.InheritsRetention = false })
			require.NotEmpty(t, stated)
			require.Less(t, len(stated), len(before)/2, "a stated retention applies at once")
		})
	}
}

// jumpingClock is a clock whose time can be set, while its durations stay right.
type jumpingClock struct {
	*clock.Manual
	offset atomic.Int64
	// trueTimes maps each result of Now to the time without the offset.
	trueTimes sync.Map
}

func (c *jumpingClock) Now() time.Time {
	now := c.Manual.Now()
	shown := now.Add(time.Duration(c.offset.Load()))
	c.trueTimes.Store(shown.UnixNano(), now)
	return shown
}

func (c *jumpingClock) Since(t time.Time) time.Duration {
	if at, ok := c.trueTimes.Load(t.UnixNano()); ok {
		t = at.(time.Time)
	}
	return c.Manual.Since(t)
}

func TestUnseenTimeDeletesNothing(t *testing.T) {
	h := newTimeline(1)
	m := newMember(t, h, nil)
	for range 10 {
		h.write(time.Hour, "/registry/pods/a")
	}
	m.scrubAll()
	before := m.trimmed()
	now := &jumpingClock{Manual: m.cfg.Clock.(*clock.Manual)}
	for range 2 {
		require.Equal(t, before, m.reopen(func(cfg *history.Config) {
			cfg.Clock = now
			now.Advance(3 * day)
		}), "the member was stopped")
	}
	now.offset.Store(int64(365 * day))
	require.Equal(t, before, m.trimmed(), "the clock has jumped")
	require.True(t, m.history.Horizon([]byte("/registry/pods/a")).Before(h.all[0].at))
	now.offset.Store(0)
	require.Equal(t, before, m.trimmed(), "the clock is back")

	now.Advance(20 * time.Hour)
	require.NotEmpty(t, m.trimmed())
	require.Less(t, len(m.trimmed()), len(before))
	now.Advance(5 * time.Hour)
	require.Empty(t, m.trimmed(), "the member has seen a day pass")
}
