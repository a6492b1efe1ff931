package app

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/backup"
)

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
