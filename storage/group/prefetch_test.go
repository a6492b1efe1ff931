package group

import (
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A request whose key is being read from the disk must not hold up the group's other writes.
func TestSlowLookupDelaysOnlyItsRequest(t *testing.T) {
	mem := engine.NewCrashableMem()
	var isSlow atomic.Bool
	resume := make(chan struct{})
	r := makeReplica(t, mem, engine.WrapFaulty(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileReadAt && strings.HasSuffix(op.Path, ".sst") && isSlow.Load() {
			<-resume
		}
		return nil
	})), 1, []uint64{1}, nil)
	r.cfg.HasSlowLookups = isSlow.Load
	r.Start()
	defer r.stop(t)
	<-r.Ready()
	r.do(t, put("a", 1))
	r.do(t, put("z", 1))
	require.NoError(t, r.files.state.Flush())

	isSlow.Store(true)
	cold := &Proposal{Executor: r.Group}
	cold.Set(t.Context(), put("cold", 1), nil)
	r.DoAsync([]*Proposal{cold})
	require.EqualValues(t, mvcc.FirstRevision+3, r.do(t, put("a", 2)).Revision)
	require.EqualValues(t, 1, r.Queued())
	close(resume)
	res, err := cold.Wait()
	require.NoError(t, err)
	require.EqualValues(t, mvcc.FirstRevision+4, res.Revision)
}
