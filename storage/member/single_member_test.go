package member_test

import (
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// After a restart, a single member becomes the leader without waiting for a tick. This holds even if its log has an
// unapplied membership change, such as the one that publishes the member's name and client URLs.
func TestSingleMemberLeadsAtOnceAfterRestart(t *testing.T) {
	fs := engine.NewCrashableMem()
	open := func(clk clock.Clock) *member.Member {
		m, err := member.Open(t.Context(), member.Config{
			Dir: "data", FS: fs, Name: "a", InitialCluster: "a=http://127.0.0.1:2380", ClientURLs: []string{"http://127.0.0.1:2379"},
			CacheBytes: 1 << 20, Logger: slog.New(slog.DiscardHandler), Clock: clk,
		})
		require.NoError(t, err)
		<-m.Ready()
		return m
	}
	m := open(clock.Real{})
	// The test needs a recent commit index on disk, but that index is saved only along with new entries. Concurrent
	// puts ensure that new entries keep arriving while earlier ones commit.
	var puts sync.WaitGroup
	for range 20 {
		puts.Go(func() {
			for range 20 {
				_, err := m.Do(t.Context(), &evaluate.Put{Key: []byte("k")}, evaluate.TableVersion{})
				assert.NoError(t, err)
			}
		})
	}
	puts.Wait()
	crashed := fs.CrashClone(engine.CrashCloneCfg{})
	require.NoError(t, m.Close())
	fs = crashed
	m = open(clock.NewManual(time.Unix(0, 0)))
	require.EqualValues(t, 402, do(t, m, &evaluate.Put{Key: []byte("k")}).Revision)
	require.NoError(t, m.Close())
}
