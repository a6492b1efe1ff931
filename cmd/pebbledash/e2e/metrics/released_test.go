package metrics

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestReleasedMetrics checks that every metric of the previous release still exists, with the same
// type, labels and buckets.
func TestReleasedMetrics(t *testing.T) {
	today := server.PebbledashOnly(t)
	old := &server.Binary{Path: server.PreviousRelease(t)}
	is := describe(append(runAndScrape(t, today, 3), runAndScrape(t, today, 1)...))
	was := describe(append(runAndScrape(t, old, 3), runAndScrape(t, old, 1)...))
	require.Greater(t, len(was), 150)
	delete(was, "pebbledash_engine_disk_shaping_seconds_total") // It was always 0.
	for name, want := range was {
		if !strings.HasPrefix(name, "go_") { // The go_ metrics depend on the Go version.
			require.Equal(t, want, is[name], name)
		}
	}
}
