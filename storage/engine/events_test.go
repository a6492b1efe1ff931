package engine

import (
	"io"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2"
	"github.com/stretchr/testify/require"
)

// The log may be on the slow disk. Slow operations must still be counted.
func TestSlowDiskWithBlockedLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unread, out := io.Pipe()
		defer func() { _ = unread.Close() }()
		stalls := &Stalls{}
		l := listener(Config{Stalls: stalls, Logger: slog.New(slog.NewTextHandler(out, nil))})
		go func() {
			for range 3 {
				l.DiskSlow(pebble.DiskSlowInfo{})
			}
		}()
		synctest.Wait()
		require.EqualValues(t, 3, stalls.slow.Load())
	})
}
