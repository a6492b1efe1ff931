package engine_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// TestMarkerSyncOrder checks the syncs around Pebble's marker file, which names the current manifest. The manifest's
// directory entry must be durable before the marker is created. The new marker must be durable before the old marker is
// removed.
func TestMarkerSyncOrder(t *testing.T) {
	var mu sync.Mutex // guards the variables below
	unsynced := map[string]bool{}
	made := map[string]int{}
	var early []string
	fs := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		dir, name := filepath.Split(op.Path)
		marker := strings.HasPrefix(name, "marker.")
		before := map[errorfs.OpKind]string{errorfs.OpCreate: "MANIFEST-", errorfs.OpRemove: "marker."}[op.Kind]
		for other := range unsynced {
			if marker && before != "" && strings.HasPrefix(other, dir+before) {
				early = append(early, fmt.Sprintf("%s is not durable before operation %d of %s", other, op.Kind, op.Path))
			}
		}
		switch {
		case op.Kind == errorfs.OpCreate:
			unsynced[op.Path] = true
			if marker {
				made[dir]++
			}
		case op.Kind == errorfs.OpFileSync && !strings.Contains(name, "."):
			for other := range unsynced {
				if filepath.Dir(other) == op.Path {
					delete(unsynced, other)
				}
			}
		}
		return nil
	}))
	for _, dir := range []string{"copy", "another"} {
		db, err := engine.Open(config(fs, false))
		require.NoError(t, err)
		require.NoError(t, db.Set(engine.AppendVersion([]byte("k"), 1, 0), nil, engine.NoSync))
		require.NoError(t, db.Flush())
		require.NoError(t, engine.Checkpoint(db, dir))
		require.NoError(t, db.Close())
		require.GreaterOrEqual(t, made[dir+"/"], 2)
	}
	require.Greater(t, made["db/"], 3)
	require.Empty(t, early)
}
