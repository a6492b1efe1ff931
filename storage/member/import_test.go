package member_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestImport sends Import requests through every member. While the cluster copies another, every member refuses
// writes, even after a restart.
func TestImport(t *testing.T) { simulate(t, testImport) }

func testImport(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	importChanges := func(i int, op *evaluate.Import) (evaluate.Result, error) {
		return c.nodes[i].Do(t.Context(), op, evaluate.TableVersion{})
	}
	_, err := importChanges(1, &evaluate.Import{After: 1})
	require.ErrorIs(t, err, evaluate.ErrNotMigrating)
	_, err = c.nodes[2].WriteRecords(t.Context(), member.MigrationTable, 0, []mvcc.RecordWrite{{Key: member.MigrationOn, Value: []byte("{}")}})
	require.NoError(t, err)
	put := func(i int, key string) (evaluate.Result, error) {
		return c.nodes[i].Do(t.Context(), &evaluate.Put{Key: []byte(key), Value: []byte("1")}, evaluate.TableVersion{})
	}
	refused := func() {
		t.Helper()
		for i := range c.nodes {
			for _, key := range []string{"a", "/registry/pods/x/y", "/registry/events/x/y"} {
				_, err := put(i, key)
				require.ErrorIs(t, err, evaluate.ErrMigrating)
			}
			_, err := c.nodes[i].Do(t.Context(), &evaluate.LeaseGrant{ID: 9, TTL: 60}, evaluate.TableVersion{})
			require.ErrorIs(t, err, evaluate.ErrMigrating)
		}
	}
	refused()
	last := int64(1)
	for i := range c.nodes {
		op := &evaluate.Import{After: last, Grants: []evaluate.LeaseGrant{{ID: int64(i + 1), TTL: 1}}}
		for range 50 {
			last += 3
			key := fmt.Appendf(nil, "/registry/%s/x/%d", [...]string{"pods", "events", "other"}[last%3], last)
			op.Revisions = append(op.Revisions, evaluate.ImportedRevision{Revision: last, Changes: []evaluate.ImportedChange{
				{Key: key, Value: []byte("x"), Create: last, Version: 1, Lease: int64(i + 1)},
			}})
		}
		op.Compact = last - 20
		for j := range c.nodes {
			res, err := importChanges((i+j)%3, op) // Applying op again changes nothing.
			require.NoError(t, err)
			require.Equal(t, last, res.Revision)
			require.Equal(t, last-20, c.nodes[(i+j)%3].Compacted())
			res, err = c.nodes[(i+j)%3].Read(t.Context(), &evaluate.Range{Key: []byte{0}, End: []byte{0}, CountOnly: true}, false, evaluate.TableVersion{})
			require.NoError(t, err)
			require.Equal(t, last, res.Revision)
			require.EqualValues(t, 50*(i+1), res.Count)
		}
	}
	_, err = importChanges(0, &evaluate.Import{After: last + 1})
	require.ErrorIs(t, err, evaluate.ErrImportGap)

	for _, n := range c.nodes {
		n.close()
	}
	c.open(c.nodes...)
	refused()
	_, err = c.nodes[1].WriteRecords(t.Context(), member.MigrationTable, 1, []mvcc.RecordWrite{{Key: member.MigrationOn}})
	require.NoError(t, err)
	res, err := put(0, "a")
	require.NoError(t, err)
	require.Equal(t, last+1, res.Revision)
}
