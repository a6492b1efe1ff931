// Package checkup detects problems in a cluster and suggests remedies. The console's overview shows the result.
//
// Each member has a [Monitor], which builds that member's [Report] from the checks of /livez and /readyz, from the file
// system, and from the metrics behind the alerts in manifests/monitoring. [Monitor.Cluster] collects the reports of all
// members, and adds the findings that need a comparison: absent members, clock skew, lagging members, and late backups.
// [Monitor.Run] also logs a warning when the disk is filling up.
//
// # Files
//
//	report.go   the types Report and Finding, and durations in words
//	monitor.go  the Monitor: its loop, this member's report, and the checks of /livez and /readyz
//	metrics.go  samples of metrics, and their findings: alert rules, slow syncs and waits, expiring certificates
//	disk.go     findings and log warnings about free disk space
//	cluster.go  the reports of all members, and findings about absence, lag, clocks, quotas and alarms
//	backups.go  the last backup, and the finding about a late backup
//
// # Invariants
//
//  1. There is a finding for each member that fails to report. So an empty list of findings means that every member
//     has reported and is healthy.
//  2. Findings contain no keys and no values: every user may see them.
//  3. A member fetches the other members' reports at most once per second. All callers share the result.
//
// A Monitor may be used concurrently. Call Run once.
package checkup
