package engine

import (
	"io/fs"
	"log/slog"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// If Fuse.Open finds a database damaged, its caller will replace the directory. So Open must close the database first,
// or return ErrStillOpen.
func TestFuseOpenWaitsForDamagedDatabase(t *testing.T) {
	for name, hangs := range map[string]bool{"closes": false, "hangs": true} {
		t.Run(name, func(t *testing.T) {
			clk := clock.NewManual(time.Unix(0, 0))
			cfg := Config{Dir: "db", FS: vfs.NewMem(), Clock: clk, Logger: slog.New(slog.DiscardHandler)}
			fuse := NewFuse(func(err error) error { return err })
			release, result := make(chan struct{}), make(chan error, 1)
			go func() {
				result <- fuse.Open(cfg, func(*DB) error {
					fuse.Fatal(fs.ErrNotExist)
					<-release
					return nil
				})
			}()
			clk.WaitForTimers(1)

			if hangs {
				defer close(release)
				clk.Advance(closeTimeout)
				require.ErrorIs(t, <-result, ErrStillOpen)
				return
			}
			close(release)
			require.Equal(t, fs.ErrNotExist, <-result)
			cfg.Fatal = func(err error) { t.Error(err) }
			db, err := Open(cfg)
			require.NoError(t, err, "the directory is still locked")
			require.NoError(t, db.Close())
		})
	}
}
