package checkup

import (
	"fmt"
	"strings"
	"time"
)

// AdminOnlyAdvice is the advice of a finding whose details are hidden.
const AdminOnlyAdvice = "Only administrators see the details."

// AllIsWell returns the text for a cluster without findings. lastBackup is zero if no member knows of a backup.
func AllIsWell(lastBackup time.Time) Finding {
	if lastBackup.IsZero() {
		// This is no finding yet, because a daily backup may have run just before the members restarted.
		return Finding{Summary: "The members are well, but none has served a backup since its start.", Advice: backupAdvice}
	}
	return Finding{Summary: "All is well.", Advice: "Every member is ready and up to date. Disks, certificates and clocks are in order, and there is no alarm."}
}

// Restricted returns the finding as a user sees it who is no administrator.
func (f Finding) Restricted() Finding {
	if f.AdminOnly {
		f.BlocksStop = f.blocksStop() // In a finding of the last release, only the summary tells this.
		f.Summary = "A control plane or a client needs attention."
		f.Advice = AdminOnlyAdvice
	}
	return f
}

// Headline returns the summary after the names of the members that it concerns.
func (f Finding) Headline() string {
	if len(f.Members) == 0 {
		return f.Summary
	}
	return strings.Join(f.Members, ", ") + ": " + f.Summary
}

// DescribeBackup returns the age of the last backup in words.
func (c *Cluster) DescribeBackup(now time.Time) string {
	switch {
	case c.Followed:
		return "continuous"
	case c.LastBackup.IsZero():
		return "none seen"
	}
	return FormatDuration(now.Sub(c.LastBackup)) + " ago"
}

// DescribeRehearsal returns the age of the last trial restore in words, or "" if none is expected.
func (c *Cluster) DescribeRehearsal(now time.Time) string {
	switch {
	case !c.Rehearsal.Last.IsZero():
		return "restore rehearsed " + FormatDuration(max(now.Sub(c.Rehearsal.Last), 0)) + " ago"
	case c.Followed:
		return "no restore rehearsed"
	}
	return ""
}

// TenantQuotaFinding returns the finding for the users of a control plane, if its quota is nearly used up.
func TenantQuotaFinding(prefix string, bytes, quotaBytes int64) (_ Finding, isNearlyFull bool) {
	if quotaBytes <= 0 || bytes*100/quotaBytes < fullPercent {
		return Finding{}, false
	}
	return Finding{
		Level: Warn, Summary: fmt.Sprintf("%s has used %d%% of its quota.", prefix, min(100, bytes*100/quotaBytes)),
		Advice: "At 100% it can only delete objects and renew leases. Delete objects, or ask for a higher quota. Room returns with the next compaction.",
	}, true
}
