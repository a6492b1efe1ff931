package server

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// AwaitWatchers waits until the server at endpoint has exactly n watches.
//
// Use it before cancelling a blocked Lock or Campaign request. These requests create a key and then start a watch.
// Cancelling between the two steps can leave the key behind.
func AwaitWatchers(tb testing.TB, endpoint string, n int) {
	tb.Helper()
	want := fmt.Sprintf("\netcd_debugging_mvcc_watcher_total %d\n", n)
	require.EventuallyWithT(tb, func(c *assert.CollectT) {
		metrics, err := Fetch(tb.Context(), nil, endpoint+"/metrics")
		require.NoError(c, err)
		found := strings.Contains(metrics, want) // require.Contains would print all metrics.
		require.True(c, found, "the server does not have %d watches", n)
	}, time.Minute, 10*time.Millisecond)
}
