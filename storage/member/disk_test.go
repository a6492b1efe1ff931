package member_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// A member whose disk fails reports the failure once and stops. It does not retry for ever.
func TestDiskFailureStopsMember(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	failed := make(chan error, 1)
	m, err := member.Open(t.Context(), member.Config{
		Dir: dir, Name: "a", InitialCluster: "a=http://127.0.0.1:2380",
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { failed <- err },
	})
	require.NoError(t, err)
	<-m.Ready()
	do(t, m, &evaluate.Put{Key: []byte("k"), Value: []byte("v")})
	require.NoError(t, os.RemoveAll(dir))
	require.Error(t, m.Close())
	require.Error(t, <-failed)
}
