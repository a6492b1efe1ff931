package backup_test

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// TestSegmentsAfterClockWentBack checks that a restore applies all segments in order although the clock went back. The
// segments all end at the same revision, as they do if only leases change.
func TestSegmentsAfterClockWentBack(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	m, err := add(t.Context(), cfg, content{"x": "1"}, manifestAt(5), baseTime, 0)
	require.NoError(t, err)
	r := open(t, cfg)
	last := backup.ChangesHead{To: m.Mark}
	var want []int64
	for i, seconds := range []time.Duration{100, 97, 97, 98, 101} {
		head := backup.ChangesHead{After: last.To, To: backup.Mark{Revision: 9}, Time: baseTime.Add(seconds * time.Second)}
		last = head.OrderedAfter(backup.Point{Revision: last.To.Revision, Time: last.Time})
		// Give each segment a different size, so that the test can tell them apart.
		size, err := r.AddSegment(t.Context(), m.Line, last, strings.NewReader("abcde"[:i+1]))
		require.NoError(t, err)
		want = append(want, size)
	}
	plan, err := catalog(t, cfg).At(t.Context(), "", backup.Point{Revision: 9})
	require.NoError(t, err)
	var got []int64
	for _, s := range plan.Segments {
		got = append(got, s.Size)
	}
	require.Equal(t, want, got)
}

// TestTipSkipsDamagedTail checks that Tip skips and reports a segment with an intact header and a wrong checksum.
func TestTipSkipsDamagedTail(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	line := backup.LineName("a")
	addToLine(t, cfg, "a", 5, baseTime)
	addSegment(t, cfg, "a", 5, 7, atSecond(1))

	head := backup.ChangesHead{After: backup.Mark{Revision: 7}, To: backup.Mark{Revision: 9}, Time: atSecond(2)}
	var changes bytes.Buffer
	w, err := backup.NewChangesWriter(&changes, head, new(backup.State), nil)
	require.NoError(t, err)
	require.NoError(t, w.Finish())
	changes.Bytes()[changes.Len()-1] ^= 1
	r := open(t, cfg)
	_, err = r.AddSegment(t.Context(), line, head, &changes)
	require.NoError(t, err)

	tip, damage, err := r.Tip(t.Context(), line, nil)
	require.NoError(t, err)
	require.Equal(t, head.After, tip)
	require.Len(t, damage, 1)
}
