package backupcmd

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/backup"
)

func TestListShowsUnreadableBackups(t *testing.T) {
	reports := backupReports(&backup.Catalog{Damaged: map[string]error{"a": io.ErrUnexpectedEOF, "b": backup.ErrNeedsUpgrade}})
	require.Len(t, reports, 2)
	require.Equal(t, []string{"a", "damaged"}, reports[0].row()[:2])
	require.Equal(t, []string{"b", "newer format"}, reports[1].row()[:2])
}

func TestListShowsHole(t *testing.T) {
	reports := spanReports(&backup.Catalog{Lines: []*backup.Line{{
		Backups:  []*backup.Manifest{{Revision: 10}},
		Segments: []backup.Segment{{After: 10, To: 20}, {After: 30, To: 40}},
	}}})
	require.Equal(t, []spanReport{
		{Covered: true, From: backup.Point{Revision: 10}, To: backup.Point{Revision: 20}},
		{Covered: false, From: backup.Point{Revision: 20}, To: backup.Point{Revision: 40}},
	}, reports)
}
