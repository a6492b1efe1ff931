package convert

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// overdueClock makes every wait seem long.
type overdueClock struct{ hastyClock }

func (overdueClock) Since(time.Time) time.Duration { return time.Hour }

func TestCommandDoesNotWaitForever(t *testing.T) {
	addresses, err := ports.Free(2)
	require.NoError(t, err)
	n := &node{Folder: Folder{DataDir: t.TempDir()}, t: t, address: addresses[0]}
	require.ErrorContains(t, n.awaitOutcome(t.Context(), overdueClock{}, requestName, nil), "does not react")

	cfg := Config{Member: n.config(), OnStatus: func(string) {}}
	cfg.Member.Clock = overdueClock{}
	var waiting sync.WaitGroup
	defer waiting.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	waiting.Go(func() {
		_ = n.awaitEtcd(ctx, cfg, 7, []snapshot.Member{{ID: 2, Name: "lost", PeerURLs: []string{"http://" + addresses[1]}}}, 1)
	})
	require.ErrorContains(t, n.awaitOutcome(ctx, hastyClock{}, requestName, nil), "start etcd on the members that have finished; on lost")
}

func TestExportsMatch(t *testing.T) {
	e := export{Revision: 2, Keys: new(uint64(1))}
	require.True(t, e.matches(export{Revision: 2, Keys: new(uint64(1))}))
	require.True(t, e.matches(export{Revision: 2}))
	require.False(t, e.matches(export{Revision: 2, Keys: new(uint64(2))}))
	require.False(t, e.matches(export{Revision: 3}))
}

func TestAnswerToDryRunIsNoSuccessOfRevert(t *testing.T) {
	f := Folder{DataDir: t.TempDir()}
	require.NoError(t, f.report(outcome{}))
	require.NoError(t, f.awaitOutcome(t.Context(), hastyClock{}, trialName, nil))
	ctx, cancel := context.WithTimeout(t.Context(), pollInterval)
	defer cancel()
	require.Error(t, f.awaitOutcome(ctx, hastyClock{}, requestName, nil))
}
