package member_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// recordMigration writes the row of a running migration.
func recordMigration(t *testing.T, m *member.Member, row string) {
	t.Helper()
	version, _, err := m.LinearizableRecords(t.Context(), member.MigrationTable)
	require.NoError(t, err)
	_, err = m.WriteRecords(t.Context(), member.MigrationTable, version, []mvcc.RecordWrite{{Key: member.MigrationOn, Value: []byte(row)}})
	require.NoError(t, err)
}

// importUpTo copies a change of the key "k" for each revision up to last.
func importUpTo(t *testing.T, m *member.Member, last int64) {
	t.Helper()
	for rev := m.Revision() + 1; rev <= last; rev++ {
		do(t, m, &evaluate.Import{After: rev - 1, Revisions: []evaluate.ImportedRevision{{Revision: rev, Changes: []evaluate.ImportedChange{
			{Key: []byte("k"), Create: 2, Version: rev - 1},
		}}}})
	}
}

// TestHistoryGaps checks how the record of a migration shows in the header of a read.
func TestHistoryGaps(t *testing.T) { simulate(t, testHistoryGaps) }

func testHistoryGaps(t *testing.T) {
	c := newCluster(t, 1, withHistory)
	n := c.nodes[0]
	recordMigration(t, n.Member, "{}")
	require.NoError(t, n.Sight(t.Context(), mvcc.FirstRevision, 0))
	importUpTo(t, n.Member, 20)
	for _, tc := range []struct{ name, row, want string }{
		{"no gap", `{"base":3}`, "3 [] 3"},
		{"two gaps", `{"base":3,"gapEnd":15,"gaps":[{"from":5,"to":8},{"from":8,"to":15}]}`, "3 [5-8 8-15] 15"},
		{"a dropped gap", `{"base":3,"gapEnd":15,"gapFloor":8,"gaps":[{"from":10,"to":15}]}`, "8 [10-15] 15"},
		{"an older release", `{"base":3,"gapEnd":15}`, "15 [] 15"},
		{"a gap that is not listed", `{"base":3,"gapEnd":15,"gaps":[{"from":5,"to":8}]}`, "15 [] 15"},
		{"a gap in the first copy", `{"base":6,"gapEnd":15,"gaps":[{"from":4,"to":8},{"from":10,"to":15}]}`, "8 [10-15] 15"},
		{"a gap in a gap", `{"base":3,"gapEnd":15,"gaps":[{"from":5,"to":8},{"from":7,"to":15}]}`, "3 [5-15] 15"},
		{"a gap that is being filled", `{"base":3,"gapEnd":30,"gaps":[{"from":18,"to":30}]}`, "3 [18-30] 30"},
	} {
		recordMigration(t, n.Member, tc.row)
		h, _, err := n.versions(&member.VersionsRequest{Key: []byte("k"), End: []byte("l"), From: member.Moment{Revision: 4}})
		require.NoError(t, err, tc.name)
		var gaps []string
		for _, g := range h.Gaps {
			gaps = append(gaps, fmt.Sprintf("%d-%d", g.From, g.To))
			require.False(t, g.FromTime.IsZero(), tc.name)
			require.Equal(t, g.To > h.Revision, g.ToTime.IsZero(), tc.name)
		}
		require.Equal(t, tc.want, fmt.Sprint(h.Start, gaps, h.Since), tc.name)
	}
}

// TestBackupOfIncompleteCopy checks that a backup offers no state in which a migration had only part of a snapshot.
func TestBackupOfIncompleteCopy(t *testing.T) {
	m := start(t, engine.NewMem(), nil)
	mark := backUp(t, m, engine.NewMem()).Mark
	recordMigration(t, m, `{"mirror":true}`)
	_, err := m.Checkpoint(t.Context())
	require.ErrorIs(t, err, member.ErrIncompleteCopy, "a mirror that has not reached its source")
	for _, tc := range []struct {
		row   string
		floor int64
	}{{`{"base":5}`, 5}, {`{"base":5,"gapEnd":10}`, 10}} {
		recordMigration(t, m, tc.row)
		importUpTo(t, m, tc.floor-1)
		_, err := m.Checkpoint(t.Context())
		require.ErrorIs(t, err, member.ErrIncompleteCopy)
		_, _, err = changesAfter(t, m, mark, true)
		require.ErrorIs(t, err, member.ErrIncompleteCopy)

		// The revisions below the floor are not compacted yet. A segment would offer each of them for a restore.
		importUpTo(t, m, tc.floor)
		_, _, err = changesAfter(t, m, mark, false)
		require.ErrorIs(t, err, mvcc.ErrCompacted)
		_, head, err := changesAfter(t, m, mark, true)
		require.NoError(t, err)
		require.True(t, head.Gap)

		importUpTo(t, m, tc.floor+1)
		_, head, err = changesAfter(t, m, head.To, false)
		require.NoError(t, err)
		mark = head.To
	}
}
