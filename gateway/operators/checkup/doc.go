// Package checkup detects problems in a cluster and suggests remedies. The console's overview and "pebbledash status" show
// the result.
//
// Each member has a [Monitor], which builds that member's [Report] from the checks of /livez and /readyz, from the file
// system, and from the metrics behind the alerts in manifests/monitoring. [Monitor.Cluster] collects the reports of all
// members, and adds the findings that need a comparison: absent members, clock skew, lagging members, and late backups.
// [Monitor.Run] also logs a warning when the disk is filling up.
//
// [Monitor.Status] turns the collection into one member's view, which the Checkup service sends. The command may get several views,
// and [Conclude] combines them into a [Verdict].
//
// # Files
//
//	report.go   the types Report and Finding, and durations in words
//	monitor.go  the Monitor: its loop, this member's report, and the checks of /livez and /readyz
//	metrics.go  samples of metrics, and their findings: alert rules, slow syncs and waits, expiring certificates
//	disk.go     findings and log warnings about free disk space
//	cluster.go  the reports of all members, and findings about absence, lag, clocks, quotas and alarms
//	backups.go  the last backup, and the finding about a late backup
//	words.go    the texts that the console and the command share
//	status.go   one member's view of the cluster, and the part of it that every user may see
//	basic.go    the view of a member that answers only through etcd's API
//	verdict.go  several views combined: does anything need a person, and may a member be stopped?
//
// # Invariants
//
//  1. There is a finding for each member that fails to report. So an empty list of findings means that every member
//     has reported and is healthy.
//  2. Findings contain no keys and no values: every user may see them, unless they are AdminOnly.
//  3. A member fetches the other members' reports for one caller at a time, with a pause in between. Waiting callers share the result.
//  4. A Verdict is ready only if every member has answered after the question was asked, and is ready.
//
// A Monitor may be used concurrently. Call Run once.
package checkup
