package bootstrap

import (
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/route"
)

func TestRestoreOnFullDiskNamesRemedy(t *testing.T) {
	const url = "http://127.0.0.1:1"
	fsys := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpMkdirAll && strings.Contains(op.Path, "restoring") {
			return syscall.ENOSPC
		}
		return nil
	}))
	s, err := BeginSuccession(t.Context(), SuccessionConfig{
		Dir: datadir.Config{Dir: "data", FS: fsys}, Claim: identity.NewClaim("one", []string{url}, "one="+url, "token"),
	})
	require.NoError(t, err)
	_, err = s.Restore(t.Context(), RestoreConfig{Routes: route.CoreOnly()})
	require.ErrorContains(t, err, "needs room for the restored data beside the old")
	require.NoError(t, s.Close())
}
