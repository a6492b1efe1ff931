package parttest

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/bootstrap"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/logstore"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/internal/startup"
	"github.com/pebbledash/pebbledash/storage/internal/statedb"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Data holds the open data of a member, without its other parts.
type Data struct {
	Env      *node.Env
	Dir      *datadir.Dir
	Replicas *replica.Set

	t *testing.T
}

// Open creates the only member of a new cluster, with the groups core and pods. line has the callbacks of the revision line.
func Open(t *testing.T, line revline.Config) *Data {
	t.Helper()
	routes, err := route.Parse("pods#pods", "/registry")
	require.NoError(t, err)
	env := node.New(node.Config{TickInterval: 100 * time.Millisecond, ElectionTicks: 10, Fatal: func(err error) { t.Error(err) }})
	const url = "http://127.0.0.1:1"
	// The directory can take one more level, so that a test can raise it.
	opened, err := bootstrap.Run(t.Context(), bootstrap.Config{
		Dir:    datadir.Config{Dir: "data", FS: engine.NewMem(), Logger: env.Logger, Formats: group.NewestFormats + 1},
		Intent: startup.Intent{Claim: identity.NewClaim("one", []string{url}, "one="+url, "token"), Routes: routes.String()},
		Fatal:  env.Fail, Clock: env.Clock, Logger: env.Logger,
	})
	require.NoError(t, err)
	env.Identify(opened.Facts.Identity, opened.Facts.Path)
	d := &Data{Env: env, Dir: opened.Dir, t: t}

	const memoryBytes = 1 << 20
	logs := logstore.New(env, d.Dir, opened.Log, logstore.Config{Routes: routes})
	require.NoError(t, logs.Resume())
	state, err := statedb.Open(env, d.Dir, statedb.Config{CacheBytes: memoryBytes, MemTableBytes: memoryBytes})
	require.NoError(t, err)
	t.Cleanup(func() {
		env.Stop()
		env.WaitForWorkers()
		logs.StopWriting()
		require.NoError(t, errors.Join(state.Close(), logs.Close(), d.Dir.Close()))
	})
	d.Replicas, err = replica.Open(env, d.Dir, state, logs.Files(), replica.Config{Routes: routes, Line: line})
	require.NoError(t, err)
	return d
}

// WriteRecords applies an entry to core that changes a table, and returns the entry's index. It notifies no part.
func (d *Data) WriteRecords(table string, writes ...mvcc.RecordWrite) uint64 {
	d.t.Helper()
	core := d.Replicas.Core.Store
	version, _, err := core.Records(table)
	require.NoError(d.t, err)
	effects := mvcc.NewEffects(nil)
	effects.Records(table, version+1, writes)
	index := core.Applied().Index + 1
	batch := core.NewBatch()
	require.NoError(d.t, batch.Add(index, 1, effects.Bytes()))
	_, err = batch.Commit()
	require.NoError(d.t, err)
	return index
}
