package checkup

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/route"
)

// These are some of the Prometheus metrics that the health checks read.
const (
	syncMetric           = "etcd_disk_wal_fsync_duration_seconds"
	waitMetric           = "pebbledash_flowcontrol_request_wait_duration_seconds"
	certificateMetric    = "pebbledash_serving_certificate_expiration_timestamp_seconds"
	heldMetric           = "pebbledash_member_held_writes_seconds_total"
	groupRefusedMetric   = "pebbledash_gateway_group_refused_total"
	diskLimitMetric      = "pebbledash_headroom_limit_bytes"
	diskOperationsMetric = "pebbledash_headroom_limit_operations"
	handledMetric        = "grpc_server_handled_total"
	changeSetsMetric     = "pebbledash_gateway_sent_change_sets_total"
	rehearsalMetric      = "pebbledash_gateway_backup_rehearsal_timestamp_seconds"
)

const (
	// shortWindow and longWindow match the time windows of the Prometheus alerts in manifests/monitoring.
	shortWindow = 5 * time.Minute
	longWindow  = 15 * time.Minute
	// slowSync is the threshold for a slow sync of the raft log. slowWait is the threshold for a long wait for seats.
	// Both are in seconds, and apply to the 99th percentile.
	slowSync = 0.512
	slowWait = 1.0
	// minHeldSeconds is the time for which writes must have been held back to be worth a finding.
	minHeldSeconds = 2
	// toleratedOutliers is how many slow observations are always tolerated. Otherwise a single slow sync could
	// determine the 99th percentile of an idle member.
	toleratedOutliers = 2
	// A certificate that expires within certWarningPeriod causes a warning. If the certificate expires within
	// certCriticalPeriod, the warning is urgent.
	certWarningPeriod  = 28 * 24 * time.Hour
	certCriticalPeriod = 48 * time.Hour
)

// A rule produces a Finding if any series of a metric exceeds a limit.
type rule struct {
	metric string
	// window is the period over which a counter's increase is measured. It is 0 for a gauge.
	window time.Duration
	limit  float64
	Finding
}

const diskAdvice = "Give the member a faster or dedicated disk, and check what else uses the disk."

// Most rules mirror the alerts in manifests/monitoring/rules.yaml.
var rules = []rule{
	{"pebbledash_member_damaged_databases", 0, 0, Finding{
		Level: Bad, Topic: TopicDisk, BlocksStop: true, Summary: "A file is damaged.",
		Advice: "The member's log names the file and the remedy. Check the disk.",
	}},
	{"pebbledash_peer_detour", 0, 0, Finding{
		Level: Warn, BlocksStop: true, Summary: "The link to another member is cut, so other members relay its messages.",
		Advice: "The cluster may lose its quorum if a member that relays them stops. Check the network, the firewall and the peer " +
			"certificates. The member's log names the other member.",
	}},
	{"pebbledash_member_recent_repairs", 0, 0, Finding{
		Level: Warn, Topic: TopicDisk, Summary: "In the last 24 hours, the member could not use its data and had to repair itself.",
		Advice: "The member's log has the cause. Unless its data was deleted on purpose, check the disk.",
	}},
	{"pebbledash_engine_failed_compactions_total", longWindow, 0, Finding{
		Level: Bad, Summary: "LSM compactions have failed in the last 15 minutes.", Advice: "The member's log has the cause. Check the disk and its free space.",
	}},
	{"pebbledash_engine_slow_disk_operations_total", longWindow, 0, Finding{
		Level: Warn, Topic: TopicSync, Summary: "In the last 15 minutes, at least one disk write took more than 5 seconds.", Advice: diskAdvice,
	}},
	{"pebbledash_engine_write_stall_seconds_total", shortWindow, 3, Finding{
		Level: Warn, Topic: TopicSync, Summary: "In the last 5 minutes, writes stalled because the disk could not keep up.", Advice: diskAdvice,
	}},
	{"pebbledash_archive_failures_total", longWindow, 0, Finding{
		Level: Warn, Summary: "Old versions could not be added to the history in the last 15 minutes.", Advice: "The history has a gap. The member's log has the cause.",
	}},
	{"pebbledash_archive_has_failed", 0, 0, Finding{
		Level: Warn, Summary: "The history has failed, so compacted versions are not kept.",
		Advice: "The member's log has the cause. Fix it, and restart the member.",
	}},
	{"pebbledash_group_leader_changes_total", longWindow, 4, Finding{
		Level: Warn, Summary: "A raft group has changed its leader more than 4 times in 15 minutes.",
		Advice: "Unless members were restarted, look for a slow disk or a slow network, or raise --election-timeout.",
	}},
	{"etcd_server_proposals_failed_total", longWindow, 90, Finding{
		Level: Warn, Summary: "Many writes have failed in the last 15 minutes.", Advice: "Check for leader changes and for members that cannot reach each other.",
	}},
	{"pebbledash_group_apply_lag_entries", 0, 1000, Finding{
		Level: Warn, Topic: TopicLag, Summary: "More than 1000 committed entries are not applied yet.", Advice: "Reads from this member wait. Check its disk and its CPU.",
	}},
	{"pebbledash_watchcache_lag_revisions", 0, 1000, Finding{
		Level: Warn, Summary: "Watchers are more than 1000 revisions behind.", Advice: "Give the member more CPU, or spread the watches over the members.",
	}},
	{"pebbledash_watchcache_overruns_total", longWindow, 0, Finding{
		Level: Warn, Summary: "In the last 15 minutes, all watchers fell behind and had to catch up.", Advice: "Changes came faster than they could be sent. Give the member more CPU.",
	}},
	{"pebbledash_flowcontrol_rejected_requests_total", shortWindow, 0, Finding{
		Level: Warn, Summary: "Requests have been rejected for overload in the last 5 minutes.", Advice: overloadAdvice,
	}},
	{"pebbledash_gateway_refused_connections_total", shortWindow, 0, Finding{
		Level: Warn, Summary: "In the last 5 minutes, client connections were refused because too many were open.",
		Advice: "Look for a client that leaks connections, or raise the process's limit of open files.",
	}},
}

const overloadAdvice = "To see which client sends the requests, open /debug/flowcontrol/ on --listen-metrics-urls. " +
	"Slow that client down, or raise --max-requests-inflight and --max-mutating-requests-inflight."

const groupQuotaAdvice = "Room returns by itself once objects have expired or were deleted, and are compacted. Look for the client " +
	"that writes them, or raise the quota: see \"pebbledash quota list\". The built-in quota of events grows with --quota-backend-bytes."

// sample holds the values of the metrics at one time.
type sample struct {
	at time.Time
	// series holds the values of the metrics that are named in a rule, indexed by metric name and then by labels.
	series map[string]map[string]float64
	// syncs and waits are the histograms of log syncs and admission waits. They map a bucket's upper bound to its
	// cumulative count.
	syncs, waits map[float64]float64
	// certExpiry holds the expiry times of the certificates, indexed by side: "clients" or "members".
	certExpiry map[string]time.Time
	// backups counts completed full backups and snapshots. fetches counts the change sets that incremental and
	// continuous backups have fetched.
	backups, fetches float64
	rehearsal        Rehearsal
	// diskLimits describes the known limits of the member's disks.
	diskLimits []string
}

func newSample(at time.Time, families []*dto.MetricFamily) *sample {
	s := &sample{
		at: at, series: map[string]map[string]float64{}, syncs: map[float64]float64{}, waits: map[float64]float64{}, certExpiry: map[string]time.Time{},
	}
	s.series[heldMetric] = map[string]float64{}
	s.series[groupRefusedMetric] = map[string]float64{}
	for _, r := range rules {
		s.series[r.metric] = map[string]float64{}
	}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			s.add(f.GetName(), m)
		}
	}
	return s
}

func (s *sample) add(name string, m *dto.Metric) {
	value := m.GetCounter().GetValue() + m.GetGauge().GetValue() + m.GetUntyped().GetValue()
	switch name {
	case syncMetric:
		addHistogram(s.syncs, m.GetHistogram())
	case waitMetric:
		addHistogram(s.waits, m.GetHistogram())
	case certificateMetric:
		if !math.IsInf(value, 0) {
			s.certExpiry[Label(m, "side")] = time.Unix(int64(value), 0)
		}
	case handledMetric:
		if Label(m, "grpc_code") != "OK" {
			return
		}
		switch Label(m, "grpc_service") + "/" + Label(m, "grpc_method") {
		case "pebbledash.backup.v1.Backup/Create", "etcdserverpb.Maintenance/Snapshot":
			s.backups += value
		}
	case diskLimitMetric:
		s.addDiskLimit(m, bytesize.Etcd(int64(value))+"/s")
	case diskOperationsMetric:
		s.addDiskLimit(m, fmt.Sprintf("%.0f IOPS", value))
	case changeSetsMetric:
		s.fetches = value
	case rehearsalMetric:
		s.rehearsal.set(Label(m, "time"), value)
	default:
		if series := s.series[name]; series != nil {
			labels := ""
			for _, l := range m.GetLabel() {
				labels += l.GetValue() + ","
			}
			series[labels] = value
		}
	}
}

// Label returns the value of a metric's label, or "" if the metric has no such label.
func Label(m *dto.Metric, name string) string {
	for _, l := range m.GetLabel() {
		if l.GetName() == name {
			return l.GetValue()
		}
	}
	return ""
}

func addHistogram(to map[float64]float64, h *dto.Histogram) {
	for _, b := range h.GetBucket() {
		to[b.GetUpperBound()] += float64(b.GetCumulativeCount())
	}
	to[math.Inf(1)] += float64(h.GetSampleCount())
}

// p99 estimates the 99th percentile of the values that a histogram recorded between two readings. It ignores the
// largest values as outliers: 1% of all values, but at least minOutliers of them. The result is a bucket's upper bound,
// and is never +Inf. It is 0 if there are no values.
func p99(newer, older map[float64]float64, minOutliers float64) (bound float64) {
	total := newer[math.Inf(1)] - older[math.Inf(1)]
	if total == 0 {
		return 0
	}
	bounds := slices.Sorted(maps.Keys(newer))
	for _, bound = range bounds[:len(bounds)-1] {
		if total-(newer[bound]-older[bound]) <= max(total/100, minOutliers) {
			break
		}
	}
	return bound
}

// addFindings looks for problems in the metrics, and adds them to the health report r. It compares s with older
// samples: ago(time.Minute) must return the sample from a minute earlier.
func (s *sample) addFindings(r *Report, ago func(time.Duration) *sample) {
	r.SyncP99 = time.Duration(p99(s.syncs, ago(shortWindow).syncs, 0) * float64(time.Second))
	if p99(s.syncs, ago(shortWindow).syncs, toleratedOutliers) > slowSync {
		r.Findings = append(r.Findings, Finding{
			Level: Warn, Topic: TopicSync, Summary: "The disk is slow: more than 1% of raft log syncs take longer than half a second.",
			Advice: "Every write waits for a sync. " + diskAdvice,
		})
	}
	if p99(s.waits, ago(shortWindow).waits, toleratedOutliers) > slowWait {
		r.Findings = append(r.Findings, Finding{Level: Warn, Summary: "Requests are queued for more than a second before " +
			"they run.", Advice: overloadAdvice})
	}
	s.addHeldFindings(r, ago(shortWindow))
	s.addGroupQuotaFindings(r, ago(shortWindow))
	for _, rule := range rules {
		for labels, value := range s.series[rule.metric] {
			if rule.window > 0 {
				value -= ago(rule.window).series[rule.metric][labels]
			}
			if value > rule.limit {
				r.Findings = append(r.Findings, rule.Finding)
				break
			}
		}
	}
	for _, c := range [...]struct{ side, flag, caFlag string }{
		{"clients", "--cert-file", "--trusted-ca-file"}, {"members", "--peer-cert-file", "--peer-trusted-ca-file"},
	} {
		end, ok := s.certExpiry[c.side]
		if !ok {
			continue
		}
		if r.CertExpiry.IsZero() || end.Before(r.CertExpiry) {
			r.CertExpiry = end
		}
		left := end.Sub(s.at)
		f := Finding{
			Level: Bad, Topic: TopicCertificate, Summary: fmt.Sprintf("The certificate for %s expires in %s.", c.side, FormatDuration(left)),
			Advice: fmt.Sprintf("Once it expires, %s cannot connect. Replace the certificate in %s or the authority in %s, "+
				"whichever ends first. The member reloads it without a restart.", c.side, c.flag, c.caFlag),
		}
		switch {
		case left >= certWarningPeriod:
			continue
		case left >= certCriticalPeriod:
			f.Level = Warn
		case left <= 0:
			f.BlocksStop = true
			f.Summary = fmt.Sprintf("The certificate for %s has expired.", c.side)
			f.Advice = fmt.Sprintf("New connections fail. Replace the certificate in %s or the authority in %s: the log names the file. "+
				"The member reloads it without a restart.", c.flag, c.caFlag)
		}
		r.Findings = append(r.Findings, f)
	}
}

func (s *sample) addDiskLimit(m *dto.Metric, rate string) {
	if m.GetGauge().GetValue() > 0 {
		s.diskLimits = append(s.diskLimits, fmt.Sprintf(" The %s disk takes %s (%s).", Label(m, "disk"), rate, Label(m, "source")))
	}
}

// addHeldFindings notes the resources whose writes were held back since the older sample. The first one gets a finding.
func (s *sample) addHeldFindings(r *Report, older *sample) {
	for labels, seconds := range s.series[heldMetric] {
		if seconds -= older.series[heldMetric][labels]; seconds > 0 {
			r.Held = append(r.Held, Held{route.KubectlName(strings.TrimSuffix(labels, ",")), seconds})
		}
	}
	r.Held = longestHeld(r.Held)
	if len(r.Held) == 0 || r.Held[0].Seconds < minHeldSeconds {
		return
	}
	r.Findings = append(r.Findings, Finding{
		Level: Warn, AdminOnly: true,
		Summary: fmt.Sprintf("Writes of the resource %q were held back for %.0f seconds in the last 5 minutes.", r.Held[0].Resource, r.Held[0].Seconds),
		Advice: "They came faster than the cluster can store them, so other resources went first. Slow down their client, " +
			"or give the members faster disks, links or processors. The member's log names the control plane." + strings.Join(s.diskLimits, ""),
	})
}

// addGroupQuotaFindings reports the raft groups whose quotas have refused writes since the older sample.
func (s *sample) addGroupQuotaFindings(r *Report, older *sample) {
	refused := s.series[groupRefusedMetric]
	for _, labels := range slices.Sorted(maps.Keys(refused)) {
		if refused[labels] > older.series[groupRefusedMetric][labels] {
			r.Findings = append(r.Findings, Finding{
				Level: Warn, Summary: "The quota of group " + strings.TrimSuffix(labels, ",") + " has refused writes in the last 5 minutes.",
				Advice: "Other groups are not affected. " + groupQuotaAdvice,
			})
		}
	}
}

// ClientCertFinding returns the finding for a client's certificate with the given time left, if it expires soon.
func ClientCertFinding(commonName string, left time.Duration) (f Finding, expiresSoon bool) {
	f = Finding{
		Level: Bad, AdminOnly: true,
		Summary: fmt.Sprintf("The certificate of the client %q expires in %s.", commonName, FormatDuration(left)),
		Advice: "A client cannot reconnect with an expired certificate. Renew it, and restart the client. For " +
			"kube-apiserver, it is the file that --etcd-certfile points to.",
	}
	if left >= certCriticalPeriod {
		f.Level = Warn
	} else if left <= 0 {
		f.Summary = fmt.Sprintf("The client %q is connected with a certificate that has expired.", commonName)
	}
	return f, left < certWarningPeriod
}
