package records

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/parttest"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// testCopy plays the destination of a migration.
type testCopy struct {
	*Sightings
	t      *testing.T
	clock  *clock.Manual
	newest mvcc.Moment
	writes int
}

func newTestCopy(t *testing.T) *testCopy {
	t.Helper()
	d := parttest.Open(t, revline.Config{})
	d.WriteRecords(MigrationTable, row(MigrationOn, "{}"))
	c := &testCopy{t: t, clock: clock.NewManual(time.Unix(1_800_000_000, 0)), newest: mvcc.Moment{Revision: mvcc.FirstRevision}}
	cache := New(d.Env, d.Replicas.Core.Store)
	c.Sightings = NewSightings(node.New(node.Config{Clock: c.clock}), cache, SightingsConfig{
		Newest:  func(context.Context) (mvcc.Moment, error) { return c.newest, nil },
		IsAlone: func() bool { return true },
		WriteRecords: func(_ context.Context, table string, version int64, writes []mvcc.RecordWrite) (int64, error) {
			c.writes++
			cache.Apply(d.WriteRecords(table, writes...), []mvcc.RecordChange{{Table: table, Version: version + 1, Writes: writes}})
			return version + 1, nil
		},
	})
	return c
}

func (c *testCopy) crash() { c.Sightings = NewSightings(c.env, c.records, c.cfg) }

// pass moves the clock, and returns the time in the middle.
func (c *testCopy) pass(d time.Duration) time.Time {
	c.clock.Advance(d)
	return c.clock.Now().Add(-d / 2)
}

func (c *testCopy) sight(revision int64) { require.NoError(c.t, c.Sight(c.t.Context(), revision, 0)) }

// store imports a revision, whose write waits for the given time.
func (c *testCopy) store(revision int64, wait time.Duration) {
	require.NoError(c.t, c.Import(c.t.Context(), revision, func() error {
		c.clock.Advance(wait)
		c.newest = mvcc.Moment{Revision: revision, Time: c.clock.Now()}
		return nil
	}))
}

func (c *testCopy) absences() mvcc.Absences {
	all, err := c.Absences(c.t.Context())
	require.NoError(c.t, err)
	return all
}

func (c *testCopy) isHidden(revision int64) bool {
	_, ok := c.absences().Hiding(revision)
	return ok
}

func TestSightings(t *testing.T) {
	c := newTestCopy(t)
	beforeCopy := c.pass(time.Minute)
	c.store(10, 0)
	c.sight(10)
	require.Error(t, c.absences().Check(beforeCopy))
	require.True(t, c.isHidden(10))

	// Keeping up costs no write, and a crash no time of a revision.
	writes := c.writes
	var seen time.Time
	for revision := int64(11); revision <= 100; revision++ {
		seen = c.pass(time.Second)
		c.sight(revision)
		c.store(revision, 0)
		require.False(t, c.isSaveDue(t.Context()))
	}
	require.Equal(t, writes, c.writes)
	c.crash()
	require.NoError(t, c.absences().Check(seen))
	require.False(t, c.isHidden(100))

	idle := c.pass(time.Hour)
	require.Error(t, c.absences().Check(idle))
	require.True(t, c.IsBehind())
	c.store(101, 0) // The watch overtakes the sighting.
	c.sight(100)
	require.NoError(t, c.absences().Check(idle), "nothing had changed")
	require.False(t, c.isHidden(101))
	require.False(t, c.IsBehind())

	// A sighting whose revision comes late ends no absence, and nor does a crash.
	away := c.pass(time.Minute)
	c.sight(103)
	c.store(102, 0)
	catchingUp := c.pass(time.Minute)
	c.store(103, 0)
	c.crash()
	require.Error(t, c.absences().Check(catchingUp))
	c.sight(103)
	require.Regexp(t, "revision 101 .* and revision 103 ", c.absences().Check(away).Error())

	c.store(104, time.Minute)
	require.True(t, c.isHidden(104), "its write has waited")
}

func TestOldAbsencesAreJoined(t *testing.T) {
	c := newTestCopy(t)
	c.sight(1)
	var away []time.Time
	for revision := range int64(maxAbsences + 5) {
		away = append(away, c.pass(time.Minute))
		c.store(revision+2, 0)
		c.sight(revision + 2)
	}
	all := c.absences()
	require.LessOrEqual(t, len(all), maxAbsences+1)
	for _, at := range away {
		require.Error(t, all.Check(at))
	}
}
