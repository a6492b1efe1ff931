package console

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
)

func TestFindings(t *testing.T) {
	require.Equal(t, "All is well.", findings(&checkup.Cluster{LastBackup: time.Unix(1, 0)}, true)[0].Summary)
	require.Contains(t, findings(&checkup.Cluster{}, true)[0].Summary, "none has served a backup")
	full := checkup.Finding{Level: checkup.Bad, Topic: checkup.TopicDisk, Members: []string{"m1", "m2"}, Summary: "Full.", Advice: "Enlarge it."}
	require.Equal(t, []finding{{"bad", "m1, m2: Full.", "Enlarge it."}}, findings(&checkup.Cluster{Findings: []checkup.Finding{full}}, true))

	cells := condition(&checkup.Member{Report: &checkup.Report{DiskLeft: 1 << 20, DiskTotal: 50 << 20}, Findings: []checkup.Finding{full}})
	require.Equal(t, cell{"critical", checkup.Bad}, cells["condition"])
	require.Equal(t, cell{"1.0 MiB (2%)", checkup.Bad}, cells["disk"])
	require.Equal(t, cell{"in sync", checkup.Good}, cells["clock"])
	cells = condition(&checkup.Member{AbsenceReason: "not connected", Findings: []checkup.Finding{{Level: checkup.Warn}}})
	require.Equal(t, cell{"not connected", checkup.Warn}, cells["condition"])
	require.Equal(t, cell{"–", checkup.Good}, cells["clock"])
}
