package backup_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/route"
)

func withoutFlags() backup.Policy {
	const none = backup.Unstated
	return backup.Policy{Retention: backup.Retention{Last: none, Within: none, Hourly: none, Daily: none, Weekly: none}, OtherLines: none}
}

// followDays adds a backup on each day of [from, to) and prunes, as a follower does. It returns the first error of a prune.
func followDays(t *testing.T, cfg backup.Config, flags backup.Policy, from, to int) error {
	t.Helper()
	line := backup.LineName("a")
	for day := from; day < to; day++ {
		cfg.Clock = clock.NewManual(baseTime.AddDate(0, 0, day))
		r, err := backup.OpenOrCreate(t.Context(), cfg)
		require.NoError(t, err)
		c, err := r.Create(t.Context())
		require.NoError(t, err)
		c.Interval = 24 * time.Hour
		c.Policy = &flags
		require.NoError(t, addFiles(t.Context(), c, content{"x": "1"}))
		revision := int64(day + 1)
		m := &backup.Manifest{Revision: revision, Line: line, Mark: backup.Mark{Revision: revision}, Routes: route.CoreOnly().String()}
		require.NoError(t, c.Finish(t.Context(), m))
		require.NoError(t, c.Close())
		p, err := r.Complete(t.Context(), flags, line)
		if err != nil {
			return err
		}
		if p.Retention != (backup.Retention{}) {
			_, err = r.PruneWith(t.Context(), backup.PruneOptions{Retention: p.Retention, OtherLines: p.OtherLines, Line: line})
			require.NoError(t, err)
		}
	}
	return nil
}

// A start without a --keep flag deletes nothing that the flag has kept. A start with a lower value does.
func TestAbsentKeepFlag(t *testing.T) {
	const days = 60 // The defaults keep 48 daily backups, because each is also an hourly one.
	for name, set := range map[string]func(*backup.Retention){
		"keep":        func(r *backup.Retention) { r.Last = 100 },
		"keep-within": func(r *backup.Retention) { r.Within = 100 * 24 * time.Hour },
		"keep-hourly": func(r *backup.Retention) { r.Hourly = 100 },
		"keep-daily":  func(r *backup.Retention) { r.Daily = 100 },
		"all are 0":   func(r *backup.Retention) { *r = backup.Retention{} },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
			flags := withoutFlags()
			set(&flags.Retention)
			flags.OtherLines = 1000 * time.Hour
			require.NoError(t, followDays(t, cfg, flags, 0, 1))
			require.NoError(t, followDays(t, cfg, withoutFlags(), 1, days))
			require.Len(t, list(t, cfg), days)
			require.Equal(t, flags.OtherLines, catalog(t, cfg).Backups[days-1].Policy.OtherLines)

			require.NoError(t, followDays(t, cfg, backup.Policy{Retention: backup.Retention{Last: 2}}, days, days+1))
			require.Len(t, list(t, cfg), 2)
		})
	}
}

// An older release has recorded no flags. The defaults apply only if the repository fits them.
func TestKeepFlagsNotRecorded(t *testing.T) {
	for days, fits := range map[int]bool{48: true, 60: false} {
		cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
		for day := range days {
			addOfCluster(t, cfg, "a", 1, int64(day+1), float64(24*day))
		}
		err := followDays(t, cfg, withoutFlags(), days, days+1)
		if !fits {
			require.ErrorContains(t, err, "set a --keep flag")
			require.Len(t, list(t, cfg), days+1)
			flags := withoutFlags()
			flags.Retention.Daily = 7
			err = followDays(t, cfg, flags, days+1, days+2)
		}
		require.NoError(t, err)
		require.Len(t, list(t, cfg), 48)
	}
}
