package e2e

import (
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// skip is a case that is not run against one of the targets.
type skip struct {
	on     server.Target
	name   string // as `go test -v` prints it
	reason string
}

// skips lists the skipped cases of this package. README.md repeats the list.
var skips = []skip{
	{server.Etcd, "TestTxnDuplicateKeyFromKeyOn", "etcd 3.7.5 dies of it, and again at each start"},
	{server.Etcd, "TestRangeStreamTargetWithoutOrder", "etcd 3.7.5 sorts each chunk for itself and sends keys twice"},
}

var (
	skipsMu   sync.Mutex
	skipsUsed = map[string]bool{}
)

// skipReason reports whether and why a case is skipped on this run's target.
func skipReason(name string) (string, bool) {
	i := slices.IndexFunc(skips, func(s skip) bool { return s.on == target.Target && s.name == name })
	if i < 0 {
		return "", false
	}
	skipsMu.Lock()
	defer skipsMu.Unlock()
	skipsUsed[name] = true
	return skips[i].reason, true
}

// staleSkips returns the unused entries in the skip list of the program under test.
func staleSkips() []string {
	skipsMu.Lock()
	defer skipsMu.Unlock()
	var stale []string
	for _, s := range skips {
		if s.on == target.Target && !skipsUsed[s.name] {
			stale = append(stale, s.name)
		}
	}
	return stale
}

// README.md names every case that is skipped.
func TestReadmeListsSkippedTests(t *testing.T) {
	registerCase(t)
	readme, err := os.ReadFile("README.md")
	require.NoError(t, err)
	page := strings.Join(strings.Fields(string(readme)), " ")
	for _, s := range skips {
		require.Contains(t, page, "`"+s.name+"` | "+s.reason)
	}
}
