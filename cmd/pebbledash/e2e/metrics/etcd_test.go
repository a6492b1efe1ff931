package metrics

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// omittedMetrics lists the metrics of etcd that Pebbledash does not export, each with the reason.
var omittedMetrics = map[string]string{
	"etcd_debugging_disk_backend_commit_rebalance_duration_seconds": "it measures bbolt, which the store does not use",
	"etcd_debugging_disk_backend_commit_spill_duration_seconds":     "it measures bbolt, which the store does not use",
	"etcd_debugging_disk_backend_commit_write_duration_seconds":     "it measures bbolt, which the store does not use",
	"etcd_disk_wal_write_duration_seconds":                          "etcd_disk_wal_fsync_duration_seconds covers both the write and the sync",
	"etcd_disk_backend_defrag_duration_seconds":                     "there is nothing to defragment",
	"etcd_disk_defrag_inflight":                                     "there is nothing to defragment",
	"etcd_disk_backend_snapshot_duration_seconds":                   "raft snapshots are per group, and copy no database file",

	"etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds": "there is no index in memory",
	"etcd_debugging_mvcc_keys_total":                                   "etcd counts its in-memory index; Pebbledash would have to scan all keys",

	"etcd_debugging_server_watch_send_loop_control_stream_duration_seconds":         "watch streams have no such send loop",
	"etcd_debugging_server_watch_send_loop_progress_duration_seconds":               "watch streams have no such send loop",
	"etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds": "watch streams have no such send loop",
	"etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds":           "watch streams have no such send loop",

	"etcd_debugging_snap_save_marshalling_duration_seconds": "it measures the snapshot files of etcd's v2 store",
	"etcd_debugging_snap_save_total_duration_seconds":       "it measures the snapshot files of etcd's v2 store",
	"etcd_snap_fsync_duration_seconds":                      "it measures the snapshot files of etcd's v2 store",
	"etcd_snap_db_fsync_duration_seconds":                   "a received snapshot is written as Pebble tables, not as one file",
	"etcd_snap_db_save_total_duration_seconds":              "etcd_network_snapshot_receive_total_duration_seconds includes this time",
	"etcd_debugging_store_expires_total":                    "there is no v2 store",
	"etcd_debugging_store_watch_requests_total":             "there is no v2 store",
	"etcd_debugging_store_watchers":                         "there is no v2 store",

	"etcd_grpc_proxy_cache_hits_total":          "it belongs to etcd's gRPC proxy",
	"etcd_grpc_proxy_cache_keys_total":          "it belongs to etcd's gRPC proxy",
	"etcd_grpc_proxy_cache_misses_total":        "it belongs to etcd's gRPC proxy",
	"etcd_grpc_proxy_events_coalescing_total":   "it belongs to etcd's gRPC proxy",
	"etcd_grpc_proxy_watchers_coalescing_total": "it belongs to etcd's gRPC proxy",

	"etcd_server_apply_duration_seconds":        "requests are evaluated one by one and applied in batches; traces show both times",
	"etcd_server_range_duration_seconds":        "etcd_server_request_duration_seconds measures whole range requests; traces show the read alone",
	"etcd_server_feature_enabled":               "most of etcd's feature gates have no effect (see --feature-gates)",
	"etcd_server_heartbeat_send_failures_total": "heartbeats do not wait for the disk",
}

const etcdMetricsFile = "testdata/etcd-3.7.txt"

// testEtcd compares names, types, labels and buckets with those of a real etcd.
func testEtcd(t *testing.T, scrapes []scrape) {
	t.Helper()
	ours := describe(scrapes)
	if *rewrite {
		etcd := server.Peer(t, "etcd")
		var b strings.Builder
		b.WriteString("# What /metrics of etcd 3.7.5 has: one member, and three. go test ./cmd/pebbledash/e2e/metrics -rewrite\n")
		theirs := describe(append(runAndScrape(t, etcd, 3), runAndScrape(t, etcd, 1)...))
		for _, name := range slices.Sorted(maps.Keys(theirs)) {
			if !strings.HasPrefix(name, "go_") { // The go_ metrics depend on the Go version.
				fmt.Fprintf(&b, "%s %s\n", name, theirs[name])
			}
		}
		require.NoError(t, os.WriteFile(etcdMetricsFile, []byte(b.String()), 0o644))
	}
	file, err := os.ReadFile(etcdMetricsFile)
	require.NoError(t, err)
	theirs := map[string]string{}
	for line := range strings.Lines(string(file)) {
		if name, rest, ok := strings.Cut(strings.TrimSpace(line), " "); ok && name != "#" {
			theirs[name] = rest
		}
	}
	require.Greater(t, len(theirs), 80)
	for name, want := range theirs {
		got, there := ours[name]
		_, out := omittedMetrics[name]
		switch {
		case out && there:
			t.Errorf("%s is exported, but listed in leftOut", name)
		case out:
		case !there:
			t.Errorf("%s of etcd is missing: %s", name, want)
		case got != want:
			t.Errorf("%s is\n%s, in etcd it is\n%s", name, got, want)
		}
	}
	for name := range omittedMetrics {
		require.Contains(t, theirs, name, "etcd has no such metric")
	}
	for name := range ours {
		_, known := theirs[name]
		want, seldom := rareMetrics[name]
		switch {
		case !strings.HasPrefix(name, "etcd_") || known:
		case !seldom:
			t.Errorf("%s has the prefix etcd_, but etcd has no such metric", name)
		case ours[name] != want:
			t.Errorf("%s is\n%s, in etcd it is\n%s", name, ours[name], want)
		}
	}
}

// rareMetrics holds the metrics that etcd exports only once a particular event has occurred. Pebbledash exports
// them from the start. Their types, labels and buckets are taken from etcd's source.
var rareMetrics = map[string]string{
	"etcd_network_server_stream_failures_total": "counter {API,Type}",
	"etcd_network_peer_sent_failures_total":     "counter {To}",
	"etcd_network_peer_round_trip_time_seconds": "histogram {To} 0.0001,0.0002,0.0004,0.0008,0.0016,0.0032,0.0064,0.0128," +
		"0.0256,0.0512,0.1024,0.2048,0.4096,0.8192,1.6384,3.2768,+Inf",
	"etcd_network_disconnected_peers_total": "counter {Local,Remote}",
}

// describe returns the type, labels and buckets of every metric in scrapes, by name.
func describe(scrapes []scrape) map[string]string {
	labels := map[string]map[string]bool{}
	buckets := map[string]string{}
	types := map[string]string{}
	for _, s := range scrapes {
		for name, f := range s.families {
			types[name] = strings.ToLower(f.GetType().String())
			if labels[name] == nil {
				labels[name] = map[string]bool{}
			}
			for _, m := range f.GetMetric() {
				for _, l := range m.GetLabel() {
					labels[name][l.GetName()] = true
				}
				if f.GetType() == dto.MetricType_HISTOGRAM {
					buckets[name] = " " + bounds(m.GetHistogram())
				}
			}
		}
	}
	all := map[string]string{}
	for name, kind := range types {
		all[name] = fmt.Sprintf("%s {%s}%s", kind, strings.Join(slices.Sorted(maps.Keys(labels[name])), ","), buckets[name])
	}
	return all
}

func bounds(h *dto.Histogram) string {
	var all []string
	for _, b := range h.GetBucket() {
		all = append(all, fmt.Sprint(b.GetUpperBound()))
	}
	return strings.Join(all, ",")
}
