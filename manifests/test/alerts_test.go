package manifests

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/promqltest"
	"github.com/stretchr/testify/require"
)

// healthySeries holds the time series of three healthy members, with one sample a minute. It includes the series that
// the recording rules would produce.
const healthySeries = `load 1m
	up{job="pebbledash",instance="m1"} 1+0x60
	up{job="pebbledash",instance="m2"} 1+0x60
	up{job="pebbledash",instance="m3"} 1+0x60
	pebbledash_reign_is_sequencer{job="pebbledash",instance="m1"} 1+0x60
	pebbledash_reign_is_sequencer{job="pebbledash",instance="m2"} 0+0x60
	pebbledash_group_has_leader{job="pebbledash",instance="m1",group="core"} 1+0x60
	pebbledash_group_leader_changes_total{job="pebbledash",instance="m1",group="core"} 3+0x60
	etcd_server_proposals_failed_total{job="pebbledash",instance="m1"} 9+0x60
	pebbledash_group_apply_lag_entries{job="pebbledash",instance="m1",group="core"} 10+0x60
	pebbledash_revline_outstanding_revisions{job="pebbledash",instance="m1"} 5+0x60
	pebbledash_revline_closed_revision{job="pebbledash",instance="m1"} 1+100x60
	pebbledash_serving_certificate_expiration_timestamp_seconds{job="pebbledash",instance="m1",side="clients"} 4000000+0x60
	pebbledash_serving_certificate_expiration_timestamp_seconds{job="pebbledash",instance="m1",side="members"} Inf+0x60
	pebbledash:quota_used:ratio{job="pebbledash",instance="m1"} 0.2+0x60
	pebbledash_member_group_versions_bytes{job="pebbledash",instance="m1",group="core"} 900+0x60
	pebbledash_gateway_group_quota_bytes{job="pebbledash",instance="m1",group="events"} 100+0x60
	pebbledash_gateway_group_quota_bytes{job="pebbledash",instance="m1",group="core"} 0+0x60
	pebbledash_gateway_group_refused_total{job="pebbledash",instance="m1",group="events"} 7+0x60
	pebbledash_controlplanes_quota_bytes{job="pebbledash",instance="m1",prefix="/a"} 100+0x60
	pebbledash_controlplanes_quota_bytes{job="pebbledash",instance="m1",prefix="/free"} 0+0x60
	pebbledash_controlplanes_size_bytes{job="pebbledash",instance="m1",prefix="/free"} 900+0x60
	pebbledash_controlplanes_refused_total{job="pebbledash",instance="m1",prefix="/free"} 7+0x60
	pebbledash_member_log_write_running_seconds{job="pebbledash",instance="m1"} 0.01+0x60
	node_filesystem_avail_bytes{instance="m1",mountpoint="/var/lib/pebbledash"} 60+0x60
	node_filesystem_size_bytes{instance="m1",mountpoint="/var/lib/pebbledash"} 100+0x60
	kubelet_volume_stats_available_bytes{persistentvolumeclaim="data-pebbledash-0"} 60+0x60
	kubelet_volume_stats_capacity_bytes{persistentvolumeclaim="data-pebbledash-0"} 100+0x60
	pebbledash:wal_fsync_seconds:p99_5m{job="pebbledash",instance="m1"} 0.01+0x60
	pebbledash_engine_slow_disk_operations_total{job="pebbledash",instance="m1",database="log"} 4+0x60
	pebbledash_engine_write_stall_seconds_total{job="pebbledash",instance="m1",database="log"} 4+0x60
	pebbledash_engine_failed_compactions_total{job="pebbledash",instance="m1",database="log"} 0+0x60
	pebbledash_archive_has_failed{job="pebbledash",instance="m1"} 0+0x60
	pebbledash_watchcache_lag_revisions{job="pebbledash",instance="m1"} 3+0x60
	pebbledash_watchcache_overruns_total{job="pebbledash",instance="m1"} 1+0x60
	pebbledash_flowcontrol_request_wait_duration_seconds_bucket{job="pebbledash",instance="m1",priority_level="lists",le="0.1"} 0+60x60
	pebbledash_flowcontrol_request_wait_duration_seconds_bucket{job="pebbledash",instance="m1",priority_level="lists",le="+Inf"} 0+60x60
	pebbledash_gateway_refused_connections_total{job="pebbledash",instance="m1"} 0+0x60
	pebbledash_backup_last_rehearsal_timestamp_seconds{job="pebbledash-backup",instance="f1"} 60+0x60
	pebbledash_backup_rehearsal_schedule_seconds{job="pebbledash-backup",instance="f1"} 86400+0x60
	pebbledash_backup_rehearsal_schedule_seconds{job="pebbledash-backup",instance="f2"} 0+0x60
	pebbledash_backup_gaps_total{job="pebbledash-backup",instance="f1"} 1+0x60
	pebbledash_backup_failures_total{job="pebbledash-backup",instance="f1",task="segment"} 0+1x60
	pebbledash_mirror_lag_seconds{job="pebbledash",instance="m1"} 0.5+0x60
	pebbledash_mirror_last_gap_timestamp_seconds{job="pebbledash",instance="m1"} 0+0x60
	pebbledash_mirror_stopped{job="pebbledash",instance="m1"} 0+0x60
	pebbledash_mirror_source_returned{job="pebbledash",instance="m1"} 0+0x60
	pebbledash_mirror_comparison_differs{job="pebbledash",instance="m1"} 0+0x60
	pebbledash_mirror_earlier_copies{job="pebbledash",instance="m1"} 0+0x60
`

// faultySeries maps each alert to the time series that must make it fire.
var faultySeries = map[string]string{
	"PebbledashMemberDown":       `up{job="pebbledash",instance="m4"} 0+0x60`,
	"PebbledashMemberMissing":    knownPeers(4),
	"PebbledashQuorumEndangered": "up{job=\"pebbledash\",instance=\"m4\"} 0+0x60\n\tup{job=\"pebbledash\",instance=\"m5\"} 0+0x60\n\tup{job=\"pebbledash\",instance=\"m6\"} 0+0x60",
	"PebbledashSequencerMissing": `pebbledash_reign_is_sequencer{job="pebbledash",instance="m3"} 1+0x60`,
	"PebbledashNoLeader":         `pebbledash_group_has_leader{job="pebbledash",instance="m1",group="pods"} 0+0x60`,
	"PebbledashLeaderChanges":    `pebbledash_group_leader_changes_total{job="pebbledash",instance="m1",group="pods"} 0+1x60`,
	"PebbledashProposalsFail":    `etcd_server_proposals_failed_total{job="pebbledash",instance="m2"} 0+60x60`,
	"PebbledashApplyLags":        `pebbledash_group_apply_lag_entries{job="pebbledash",instance="m1",group="pods"} 2000+0x60`,
	"PebbledashRevisionLineStalls": "pebbledash_revline_outstanding_revisions{job=\"pebbledash\",instance=\"m2\"} 5+0x60\n" +
		"\tpebbledash_revline_closed_revision{job=\"pebbledash\",instance=\"m2\"} 5800+0x60",
	"PebbledashMemberLags":              `pebbledash_revline_closed_revision{job="pebbledash",instance="m2"} 70+0x60`,
	"PebbledashDiskHangs":               `pebbledash_member_log_write_running_seconds{job="pebbledash",instance="m2"} 0+60x60`,
	"PebbledashGroupQuotaNearlyReached": `pebbledash_member_group_versions_bytes{job="pebbledash",instance="m1",group="events"} 85+0x60`,
	"PebbledashCorrupt":                 `etcd_debugging_server_alarms{job="pebbledash",instance="m1",server_id="1",alarm_type="CORRUPT"} 1+0x60`,
	"PebbledashCertificateExpires":      `pebbledash_serving_certificate_expiration_timestamp_seconds{job="pebbledash",instance="m2",side="members"} 600000+0x60`,
	"PebbledashQuotaNearlyReached":      `pebbledash:quota_used:ratio{job="pebbledash",instance="m2"} 0.9+0x60`,
	"PebbledashQuotaReached":            `etcd_debugging_server_alarms{job="pebbledash",instance="m1",server_id="1",alarm_type="NOSPACE"} 1+0x60`,
	"PebbledashDiskNearlyFull": "node_filesystem_avail_bytes{instance=\"m2\",mountpoint=\"/var/lib/pebbledash\"} 6+0x60\n" +
		"\tnode_filesystem_size_bytes{instance=\"m2\",mountpoint=\"/var/lib/pebbledash\"} 100+0x60",
	"PebbledashVolumeNearlyFull": "kubelet_volume_stats_available_bytes{persistentvolumeclaim=\"data-pebbledash-1\"} 6+0x60\n" +
		"\tkubelet_volume_stats_capacity_bytes{persistentvolumeclaim=\"data-pebbledash-1\"} 100+0x60",
	"PebbledashSlowFsync":         `pebbledash:wal_fsync_seconds:p99_5m{job="pebbledash",instance="m2"} 0.9+0x60`,
	"PebbledashSlowDisk":          `pebbledash_engine_slow_disk_operations_total{job="pebbledash",instance="m2",database="log"} 0+1x60`,
	"PebbledashWriteStalls":       `pebbledash_engine_write_stall_seconds_total{job="pebbledash",instance="m2",database="log"} 0+9x60`,
	"PebbledashCompactionsFail":   `pebbledash_engine_failed_compactions_total{job="pebbledash",instance="m2",database="log"} 0+1x60`,
	"PebbledashFileDamaged":       `pebbledash_member_damaged_databases{job="pebbledash",instance="m2"} 1+0x60`,
	"PebbledashRepairUnfinished":  `pebbledash_member_repair_step{job="pebbledash",instance="m2"} 1+0x60`,
	"PebbledashMemberRepaired":    `pebbledash_member_recent_repairs{job="pebbledash",instance="m2"} 1+0x60`,
	"PebbledashHistoryFailed":     `pebbledash_archive_has_failed{job="pebbledash",instance="m2"} 1+0x60`,
	"PebbledashWatchCacheLags":    `pebbledash_watchcache_lag_revisions{job="pebbledash",instance="m2"} 3000+0x60`,
	"PebbledashWatchCacheOverrun": `pebbledash_watchcache_overruns_total{job="pebbledash",instance="m2"} 0+1x60`,
	"PebbledashRejectsRequests":   `pebbledash_flowcontrol_rejected_requests_total{job="pebbledash",instance="m1",priority_level="lists",resource="pods",reason="time-out"} 0+1x60`,
	"PebbledashRequestsWait": "pebbledash_flowcontrol_request_wait_duration_seconds_bucket{job=\"pebbledash\",instance=\"m2\",priority_level=\"lists\",le=\"2\"} 0+0x60\n" +
		"\tpebbledash_flowcontrol_request_wait_duration_seconds_bucket{job=\"pebbledash\",instance=\"m2\",priority_level=\"lists\",le=\"+Inf\"} 0+60x60",
	"PebbledashConnectionsRefused": `pebbledash_gateway_refused_connections_total{job="pebbledash",instance="m2"} 0+1x60`,

	"PebbledashEventsRefused":                  `pebbledash_gateway_group_refused_total{job="pebbledash",instance="m2",group="events"} 0+1x60`,
	"PebbledashGroupQuotaReached":              `pebbledash_gateway_group_refused_total{job="pebbledash",instance="m2",group="pods"} 0+1x60`,
	"PebbledashControlPlaneQuotaNearlyReached": `pebbledash_controlplanes_size_bytes{job="pebbledash",instance="m1",prefix="/a"} 85+0x60`,
	"PebbledashControlPlaneQuotaReached":       `pebbledash_controlplanes_refused_total{job="pebbledash",instance="m1",prefix="/a"} 0+1x60`,

	"PebbledashMirrorLags":             `pebbledash_mirror_lag_seconds{job="pebbledash",instance="m2"} 0+60x60`,
	"PebbledashMirrorStopped":          `pebbledash_mirror_stopped{job="pebbledash",instance="m2"} 1+0x60`,
	"PebbledashMirrorSourceReturned":   `pebbledash_mirror_source_returned{job="pebbledash",instance="m2"} 1+0x60`,
	"PebbledashMirrorGap":              `pebbledash_mirror_last_gap_timestamp_seconds{job="pebbledash",instance="m2"} _x50 3000+0x10`,
	"PebbledashMirrorDiffers":          `pebbledash_mirror_comparison_differs{job="pebbledash",instance="m2"} 1+0x60`,
	"PebbledashMirrorHasEarlierCopies": `pebbledash_mirror_earlier_copies{job="pebbledash",instance="m2"} 1+0x60`,

	"PebbledashBackupDown": `up{job="pebbledash-backup",instance="f1"} 0+0x60`,
	"PebbledashBackupLags": `pebbledash_backup_lag_seconds{job="pebbledash-backup",instance="f1"} 0+60x60`,
	"PebbledashBackupLate": "pebbledash_backup_last_backup_age_seconds{job=\"pebbledash-backup\",instance=\"f1\"} 9000+60x60\n" +
		"\tpebbledash_backup_schedule_seconds{job=\"pebbledash-backup\",instance=\"f1\"} 3600+0x60",
	"PebbledashBackupNotRehearsed":   `pebbledash_backup_rehearsal_schedule_seconds{job="pebbledash-backup",instance="f3"} 60+0x60`,
	"PebbledashBackupRehearsalFails": `pebbledash_backup_failures_total{job="pebbledash-backup",instance="f1",task="rehearsal"} 0+0x30 1+0x29`,
	"PebbledashBackupGap":            `pebbledash_backup_gaps_total{job="pebbledash-backup",instance="f2"} 0+1x60`,
	"PebbledashBackupPruneFails":     `pebbledash_backup_failures_total{job="pebbledash-backup",instance="f1",task="prune"} 0+1x60`,
}

// knownPeers returns the Prometheus series that member m1 exports when it knows of n members.
func knownPeers(n int) string {
	var series []string
	for i := range n {
		series = append(series, fmt.Sprintf(`etcd_network_known_peers{job="pebbledash",instance="m1",Remote="%d"} 1+0x60`, i))
	}
	return strings.Join(series, "\n\t")
}

// readRules returns the expressions of the alerts and of the recording rules, by name.
func readRules(t *testing.T) (alerts, records map[string]string) {
	t.Helper()
	groups, errs := rulefmt.Parse([]byte(read(t, root+"/monitoring/rules.yaml")), false, model.LegacyValidation, promQLParser, slog.New(slog.DiscardHandler))
	require.Empty(t, errs)
	alerts = map[string]string{}
	records = map[string]string{}
	for _, g := range groups.Groups {
		for _, r := range g.Rules {
			if r.Alert != "" {
				alerts[r.Alert] = r.Expr
			} else {
				records[r.Record] = r.Expr
			}
		}
	}
	return alerts, records
}

// TestAlerts checks that no alert fires on a healthy cluster, and that each fault fires only its own alerts.
func TestAlerts(t *testing.T) {
	alerts, records := readRules(t)
	require.ElementsMatch(t, slices.Collect(maps.Keys(alerts)), slices.Collect(maps.Keys(faultySeries)))
	require.Empty(t, firingAlerts(t, alerts, healthySeries+"\t"+knownPeers(3)+"\n"))
	for name, series := range faultySeries {
		want := []string{name}
		if name == "PebbledashQuorumEndangered" {
			want = append(want, "PebbledashMemberDown")
		}
		require.ElementsMatch(t, want, firingAlerts(t, alerts, healthySeries+"\t"+series+"\n"), name)
	}

	// Prometheus has no "up" series for a pod that cannot be scheduled. The alerts must notice such missing members.
	require.ElementsMatch(t, []string{"PebbledashMemberMissing", "PebbledashQuorumEndangered"},
		firingAlerts(t, alerts, "load 1m\n\t"+`up{job="pebbledash",instance="m1"} 1+0x60`+"\n\t"+knownPeers(3)))
	require.ElementsMatch(t, []string{"PebbledashQuorumEndangered", "PebbledashBackupDown"}, firingAlerts(t, alerts, `load 1m
	up{job="pebbledash",instance="m1"} 1+0x30 stale
	up{job="pebbledash-backup",instance="f1"} 1+0x30 stale`))

	// Only voters count toward the quorum, and exactly half of the voters is not a quorum.
	for series, lost := range map[string]bool{
		`pebbledash_member_voters{job="pebbledash",instance="m1"} 3+0x60`: false,
		`pebbledash_member_voters{job="pebbledash",instance="m1"} 6+0x60`: true,
		`pebbledash_member_voters{job="pebbledash",instance="m1"} 4+0x60
	etcd_server_is_learner{job="pebbledash",instance="m3"} 1+0x60`: true,
		`pebbledash_member_voters{job="pebbledash",instance="m1"} 3+0x60
	` + knownPeers(7): false,
	} {
		require.Equal(t, lost, slices.Contains(firingAlerts(t, alerts, healthySeries+"\t"+series+"\n"), "PebbledashQuorumEndangered"), series)
	}

	alone := "load 1m\n\t" + `up{job="pebbledash",instance="m1"} 1+0x60
	etcd_server_is_learner{job="pebbledash",instance="m1"} 1+0x60
	pebbledash_member_voters{job="pebbledash",instance="m1"} 1+0x60`
	require.Contains(t, firingAlerts(t, alerts, alone), "PebbledashQuorumEndangered", "only a learner is left")
	require.NotContains(t, firingAlerts(t, alerts, "load 1m\n\t"+`up{job="pebbledash",instance="m1"} 1+0x60
	up{job="pebbledash",instance="m2"} 1+0x60
	etcd_server_is_learner{job="pebbledash",instance="m2"} 1+0x60
	`+knownPeers(2)), "PebbledashQuorumEndangered", "a voter and a learner that report no voters")

	// The alert must also fire if the gap counter is already 1 at the first scrape.
	require.Equal(t, []string{"PebbledashBackupGap"},
		firingAlerts(t, alerts, healthySeries+"\t"+`pebbledash_backup_gaps_total{job="pebbledash-backup",instance="f2"} _x50 1+0x10`))

	// The recording rules must work with the extra labels, such as pod, that the Prometheus operator adds to every
	// series.
	require.Contains(t, firingAlerts(t, records, `load 1m
	pebbledash_member_group_versions_bytes{job="pebbledash",instance="m1",pod="m1",group="core"} 9+0x60
	etcd_server_quota_backend_bytes{job="pebbledash",instance="m1",pod="m1"} 10+0x60`), "pebbledash:quota_used:ratio")
}

// firingAlerts evaluates the alerts on the given series at the one-hour mark, and returns the names of those that fire.
func firingAlerts(t *testing.T, alerts map[string]string, series string) []string {
	t.Helper()
	storage := promqltest.LoadedStorage(t, series)
	engine := promqltest.NewTestEngine(t, false, 0, 1000)
	var fire []string
	for name, expr := range alerts {
		q, err := engine.NewInstantQuery(t.Context(), storage, nil, expr, time.Unix(3600, 0))
		require.NoError(t, err)
		vector, err := q.Exec(t.Context()).Vector()
		require.NoError(t, err, name)
		if len(vector) > 0 {
			fire = append(fire, name)
		}
		q.Close()
	}
	return fire
}

func TestEveryAlertHasRunbook(t *testing.T) {
	sections := map[string]string{}
	for section := range strings.SplitSeq(read(t, root+"/../docs/alerts.md"), "\n## ") {
		title, text, _ := strings.Cut(section, "\n")
		sections["docs/alerts.md#"+strings.ReplaceAll(strings.ToLower(title), " ", "-")] = text
	}
	groups, errs := rulefmt.Parse([]byte(read(t, root+"/monitoring/rules.yaml")), false, model.LegacyValidation, promQLParser, slog.New(slog.DiscardHandler))
	require.Empty(t, errs)
	for _, group := range groups.Groups {
		for _, rule := range group.Rules {
			if rule.Alert != "" {
				require.Contains(t, sections[rule.Annotations["runbook"]], "`"+rule.Alert+"`")
			}
		}
	}
}
