package gateway

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Begin must refuse to migrate into a cluster that is in use. It must not block that cluster's writes even briefly,
// because a crash at that point would leave them blocked.
// unlistedLeases is a store whose leases are too many to list.
type unlistedLeases struct{ *fakeStore }

func (unlistedLeases) Leases(context.Context) ([]int64, error) { return nil, context.DeadlineExceeded }

func TestBeginRefusesClusterInUse(t *testing.T) {
	store := newFakeStore()
	_, addr := serve(t, Config{}, unlistedLeases{store})
	_, err := migrationpb.NewMigrationClient(dial(t, addr)).Begin(testContext(t), &migrationpb.BeginRequest{Source: &migrationpb.Source{ClusterId: 1}})
	require.ErrorContains(t, err, "must be a new, unused cluster")
	changes, _, err := store.Records(member.MigrationTable)
	require.NoError(t, err)
	require.Zero(t, changes)
}

func TestMigrationFromItself(t *testing.T) {
	_, addr := serve(t, Config{}, newFakeStore())
	_, err := migrationpb.NewMigrationClient(dial(t, addr)).Begin(testContext(t), &migrationpb.BeginRequest{Source: &migrationpb.Source{ClusterId: fakeCluster}})
	require.ErrorContains(t, err, "this cluster itself")
}

// A call that exceeds RequestTimeout must fail with etcd's timeout error, because gateway/migrate repeats only such
// calls.
func TestMigrationCallTimesOut(t *testing.T) {
	store := newFakeStore()
	_, err := store.WriteRecords(t.Context(), member.MigrationTable, 0, []mvcc.RecordWrite{{Key: member.MigrationOn, Value: []byte("{}")}})
	require.NoError(t, err)
	_, addr := serve(t, Config{RequestTimeout: time.Millisecond}, stalledRecords{store})
	_, err = migrationpb.NewMigrationClient(dial(t, addr)).Abort(testContext(t), &migrationpb.AbortRequest{})
	requireRPC(t, rpctypes.ErrGRPCTimeout, err)
}

// An idle Mirror stream does not delay the server's stop.
func TestStopEndsMirror(t *testing.T) {
	s, addr := serve(t, Config{}, servicetest.OpenMember(t, engine.NewMem(), nil))
	client := migrationpb.NewMigrationClient(dial(t, addr))
	_, err := client.Begin(testContext(t), &migrationpb.BeginRequest{Source: &migrationpb.Source{ClusterId: 1}})
	require.NoError(t, err)
	stream, err := client.Mirror(testContext(t))
	require.NoError(t, err)
	require.NoError(t, stream.Send(&migrationpb.MirrorRequest{ClusterId: 1, After: 1, Grants: []*migrationpb.Lease{{Id: 7, Ttl: 60}}}))
	_, err = stream.Recv()
	require.NoError(t, err)

	s.Stop(testContext(t))
	_, err = stream.Recv()
	requireRPC(t, rpctypes.ErrGRPCStopped, err)
}

// A CORRUPT alarm blocks a migration's Mirror and Finish calls, as it blocks other writes. Abort still works.
func TestMigrationDuringCorruptAlarm(t *testing.T) {
	m := servicetest.OpenMember(t, engine.NewMem(), nil)
	s, addr := serve(t, Config{}, m)
	client := migrationpb.NewMigrationClient(dial(t, addr))
	_, err := client.Begin(testContext(t), &migrationpb.BeginRequest{Source: &migrationpb.Source{ClusterId: 1}})
	require.NoError(t, err)
	s.Alarms.Raise(testContext(t), alarm.Alarm{Kind: alarm.Corrupt, Member: 99})
	s.RecordsChanged(alarm.Table)

	stream, err := client.Mirror(testContext(t))
	require.NoError(t, err)
	require.NoError(t, stream.Send(&migrationpb.MirrorRequest{ClusterId: 1, After: 1, Grants: []*migrationpb.Lease{{Id: 7, Ttl: 60}}}))
	_, err = stream.Recv()
	requireRefusal(t, rpctypes.ErrGRPCCorrupt, err)
	_, err = client.Finish(testContext(t), &migrationpb.FinishRequest{ClusterId: 1, Revision: 1})
	requireRefusal(t, rpctypes.ErrGRPCCorrupt, err)
	_, err = client.Abort(testContext(t), &migrationpb.AbortRequest{})
	require.NoError(t, err)
}

// After an abort, the history still reports that it lacks the versions that the source had compacted.
func TestHistoryAfterAbort(t *testing.T) {
	for _, c := range []struct {
		name string
		// bases holds the source's compacted revision at each call of Begin.
		bases []int64
		// copied is the last revision that is copied before the abort.
		copied, wantSince int64
	}{
		{"in step", []int64{4}, 10, 4},
		{"after a gap", []int64{4, 8}, 10, 8},
		{"during the first copy", []int64{40}, 10, 10},
		{"during the copy of a gap", []int64{4, 80}, 10, 10},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := servicetest.OpenMember(t, engine.NewMem(), nil)
			_, addr := serve(t, Config{}, m)
			ctx := testContext(t)
			client := migrationpb.NewMigrationClient(dial(t, addr))
			begin := func(source uint64, base int64) {
				_, err := client.Begin(ctx, &migrationpb.BeginRequest{Source: &migrationpb.Source{ClusterId: source}, Base: base})
				require.NoError(t, err)
			}
			abort := func() (since int64) {
				_, err := client.Abort(ctx, &migrationpb.AbortRequest{})
				require.NoError(t, err)
				require.NoError(t, m.Versions(ctx, &member.VersionsRequest{Key: []byte("k")},
					func(h *member.VersionsHead) error { since = h.Since; return nil },
					func(*member.PastVersion) error { return nil }))
				return since
			}
			// A migration that has copied nothing has no effect on the history, or on the next migration.
			begin(2, 1000)
			require.Zero(t, abort())

			for _, base := range c.bases {
				begin(1, base)
			}
			_, err := m.Do(ctx, &evaluate.Import{After: mvcc.FirstRevision, Revisions: []evaluate.ImportedRevision{{
				Revision: c.copied, Changes: []evaluate.ImportedChange{{Key: []byte("k"), Create: 2, Version: 3}},
			}}}, evaluate.TableVersion{})
			require.NoError(t, err)
			require.Equal(t, c.wantSince, abort())

			st, err := client.Status(ctx, &migrationpb.StatusRequest{})
			require.NoError(t, err)
			require.False(t, st.On)
			require.Nil(t, st.Source)
		})
	}
}
