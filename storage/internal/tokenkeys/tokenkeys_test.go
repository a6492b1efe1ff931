package tokenkeys

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestTokenKeysAreRenewed checks that a member signs with a new key every day. Each key is offered to the other
// members before its first use, and is dropped a day after its last use.
func TestTokenKeysAreRenewed(t *testing.T) {
	var k Ring
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	used := map[string]time.Time{} // the last use of each key
	told := map[string]time.Time{}
	for range 5 * 24 * 6 {
		k.renew(now)
		keys := k.ownKeys(now)
		require.LessOrEqual(t, len(keys), maxTokenKeys)
		for _, key := range keys {
			if last, ok := used[string(key)]; ok {
				require.LessOrEqual(t, now.Sub(last), tokenKeyRotationPeriod)
			}
			if _, ok := told[string(key)]; !ok {
				told[string(key)] = now
			}
		}
		signs := string(keys[0])
		if _, ok := used[signs]; !ok && len(used) > 0 {
			require.GreaterOrEqual(t, now.Sub(told[signs]), 2*tokenKeyInterval, "the key was used before the other members could fetch it")
		}
		used[signs] = now
		now = now.Add(tokenKeyInterval)
	}
	require.GreaterOrEqual(t, len(used), 5)
}
