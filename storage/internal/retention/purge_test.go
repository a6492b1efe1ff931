package retention

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

func TestLostPurgeRowCoversAllKeys(t *testing.T) {
	of := func(key string) []mvcc.Span { return []mvcc.Span{mvcc.SpanOf([]byte(key), nil)} }
	all := purgeList{{3, 30, of("a")}, {4, 40, of("b")}}
	require.True(t, all.after(1).covers([]byte("other"), 30))
	require.False(t, all.after(1).covers([]byte("other"), 31))
	require.False(t, all.after(2).covers([]byte("other"), 30))
	require.True(t, all.after(2).covers([]byte("a"), 30))
	require.False(t, all.after(3).covers([]byte("a"), 30))
	require.Empty(t, all.after(4))
}
