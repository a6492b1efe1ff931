package memory

import (
	"bytes"
	"runtime"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadUsageSeesUncountedMemory(t *testing.T) {
	debug.FreeOSMemory()
	before, err := ReadUsage()
	require.NoError(t, err)
	held := bytes.Repeat([]byte{1}, 64*mib)
	runtime.GC()
	after, err := ReadUsage()
	require.NoError(t, err)
	require.Greater(t, after.ResidentBytes-before.ResidentBytes, int64(48*mib))
	require.Greater(t, after.LiveBytes-before.LiveBytes, int64(48*mib))
	runtime.KeepAlive(held)
}
