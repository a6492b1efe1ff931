package snapshot

import (
	"os"
	"testing"
)

// TestArchitectures moves data directories, snapshots and backups between the programs of two architectures, and runs
// both in one cluster. See ../arm64.sh.
func TestArchitectures(t *testing.T) {
	emulated := os.Getenv("PEBBLEDASH_EMULATED")
	if emulated == "" {
		t.Skip("use `make test-arm64`")
	}
	b := findBinaries(t)
	for name, move := range map[string]struct{ from, to string }{
		"to arm64": {b.pebbledash, emulated}, "from arm64": {emulated, b.pebbledash},
	} {
		t.Run(name, func(t *testing.T) {
			b := b
			b.pebbledash = move.to
			testReleasedData(t, b, move.from)
			testDataAfterKill(t, move.to, move.from)
			testRollingUpgrade(t, move.to, move.from)
		})
	}
}
