package engine

import (
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// The files of a disk share its rate, and a flush keeps its share beside large records of the log.
func TestFilesShareTheShapedRate(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		const rate, length = 10e6, 500 * time.Millisecond
		clk := clock.Real{}
		fs := ShapedFS(OSFS(), clk, func(time.Duration) {})
		log, err := fs.OpenReadWrite(filepath.Join(dir, "log"), "")
		require.NoError(t, err)
		defer log.Close()
		table, err := fs.Create(filepath.Join(dir, "table"), "")
		require.NoError(t, err)
		defer table.Close()
		began, disk := clk.Now(), log.(*shapedFile).disk
		disk.bytesPerSecond, disk.periodEnd = rate, began.Add(shapingPeriod)

		var logged, flushed int64
		var writer sync.WaitGroup
		writer.Go(func() {
			for ; clk.Since(began) < length && logged < rate; logged += 256 << 10 {
				_, err := log.WriteAt(make([]byte, 256<<10), logged)
				assert.NoError(t, err)
				assert.NoError(t, log.SyncData())
			}
		})
		for ; clk.Since(began) < length && flushed < rate; flushed += minPortionBytes {
			_, err := table.Write(make([]byte, minPortionBytes))
			require.NoError(t, err)
			_, err = table.SyncTo(flushed + minPortionBytes)
			require.NoError(t, err)
		}
		writer.Wait()
		require.InEpsilon(t, rate*clk.Since(began).Seconds(), logged+flushed, 0.1)
		require.Greater(t, flushed, logged)
		require.Greater(t, logged, flushed/2)
	})
}
