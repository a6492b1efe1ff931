package metrics

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestReleasedMetrics checks that every metric of a released version still exists, with the same
// type, labels and buckets.
func TestReleasedMetrics(t *testing.T) {
	if testing.Short() {
		t.Skip("builds the released versions where they are not cached")
	}
	today := server.PebbledashOnly(t)
	is := describe(append(runAndScrape(t, today, 3), runAndScrape(t, today, 1)...))
	server.EachRelease(t, func(t *testing.T, _ string, old *server.Binary) {
		t.Helper()
		was := describe(append(runAndScrape(t, old, 3), runAndScrape(t, old, 1)...))
		require.Greater(t, len(was), 150)
		for name, want := range was {
			// The go_ metrics depend on the Go version. The other one was always 0.
			if !strings.HasPrefix(name, "go_") && name != "pebbledash_engine_disk_shaping_seconds_total" {
				require.Equal(t, want, is[name], name)
			}
		}
	})
}
