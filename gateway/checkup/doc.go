// Package checkup finds what is wrong with a cluster, and says what to do about it. The console's
// overview shows the result.
//
// Each member has a [Monitor]. It makes a [Report] of its own member from the checks of /livez and
// /readyz, from the file system, and from the metrics that the alerts in manifests/monitoring use.
// [Monitor.Cluster] collects the reports of all members, and adds what only a comparison shows: absent
// members, clocks that differ, members that lag, and late backups. [Monitor.Run] also logs when the disk
// fills.
//
// # Invariants
//
//  1. A member that sends no report is a finding. An empty list of findings covers every member.
//  2. Findings contain no keys and no values: every user may see them.
//  3. However many callers there are, a member asks the others at most once in freshFor.
//
// A Monitor may be used concurrently. Call Run once.
package checkup
