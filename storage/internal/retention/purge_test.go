package retention

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

func TestLostPurgeRowCoversAllKeys(t *testing.T) {
	of := func(key string) []mvcc.Span { return []mvcc.Span{mvcc.SpanOf([]byte(key), nil)} }
	all := purgeList{{number: 3, Revision: 30, Spans: of("a")}, {number: 4, Revision: 40, Spans: of("b")}}
	require.True(t, all.after(1).covers([]byte("other"), 30))
	require.False(t, all.after(1).covers([]byte("other"), 31))
	require.False(t, all.after(2).covers([]byte("other"), 30))
	require.True(t, all.after(2).covers([]byte("a"), 30))
	require.False(t, all.after(3).covers([]byte("a"), 30))
	require.Empty(t, all.after(4))
}

// A lagging member has no scrub to wait for, and would report success with the values still in its state.
func TestPurgeWaitsForItsCompaction(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	p := &Purger{
		env:      node.New(node.Config{}),
		replicas: &replica.Set{All: []*replica.Replica{{Store: new(mvcc.Store)}}},
		cfg:      PurgerConfig{AwaitScrub: func(context.Context, int64) error { return errors.New("the purge has gone on") }},
	}
	require.ErrorIs(t, p.finish(ctx, 1, map[string][]byte{"1": []byte(`{"revision":30}`)}), context.Canceled)
}
