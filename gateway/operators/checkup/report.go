package checkup

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Level is the urgency of a [Finding].
type Level string

// The values of Level. Good means that no problem was found.
const (
	Good Level = ""
	Warn Level = "warn"
	Bad  Level = "bad"
)

// These are the topics of a [Finding]. The console shows one measurement for each.
const (
	TopicDisk        = "disk"
	TopicSync        = "sync"
	TopicCertificate = "certificate"
	TopicLag         = "lag"
	TopicClock       = "clock"
)

// A Finding describes one problem.
type Finding struct {
	Level Level `json:"level"`
	// Topic is one of the Topic constants, or empty.
	Topic string `json:"topic,omitempty"`
	// Members names the members that have this finding. It is empty if the finding concerns the whole cluster.
	Members []string `json:"members,omitempty"`
	Summary string   `json:"what"`
	// Advice describes the consequences and the remedy.
	Advice string `json:"advice"`
	// AdminOnly is set if the finding names a control plane or a user, of which other users must not learn.
	AdminOnly bool `json:"adminOnly,omitempty"`
	// BlocksStop is set if no member should be stopped now, even if all are ready.
	BlocksStop bool `json:"blocksStop,omitempty"`
}

func (f Finding) blocksStop() bool {
	// The last release does not set BlocksStop.
	return f.BlocksStop || f.Topic == TopicLag || f.beginsWith("A file is damaged", "Other members will refuse")
}

func (f Finding) beginsWith(prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(f.Summary, p) })
}

// addFinding adds a finding of the given members to a list. A finding that several members share appears once.
func addFinding(all []Finding, f Finding, members ...string) []Finding {
	i := slices.IndexFunc(all, func(other Finding) bool { return other.Summary == f.Summary })
	if i < 0 {
		f.Members = members
		return append(all, f)
	}
	members = slices.Concat(all[i].Members, members)
	slices.Sort(members)
	all[i].Members = slices.Compact(members)
	all[i].Level = min(all[i].Level, f.Level)
	all[i].BlocksStop = all[i].BlocksStop || f.BlocksStop
	return all
}

func sortFindings(all []Finding) {
	slices.SortStableFunc(all, func(a, b Finding) int { return cmp.Compare(a.Level, b.Level) }) // "bad" sorts before "warn"
}

// Held says how long the writes of a resource were held back in the last five minutes.
type Held struct {
	// Resource is kubectl's name.
	Resource string  `json:"resource"`
	Seconds  float64 `json:"seconds"`
}

// maxHeld is how many held resources are named.
const maxHeld = 5

// longestHeld sorts the resources in place, and returns those that were held back longest, each once.
func longestHeld(all []Held) []Held {
	slices.SortFunc(all, func(a, b Held) int {
		return cmp.Or(cmp.Compare(a.Resource, b.Resource), cmp.Compare(b.Seconds, a.Seconds))
	})
	all = slices.CompactFunc(all, func(a, b Held) bool { return a.Resource == b.Resource })
	slices.SortStableFunc(all, func(a, b Held) int { return cmp.Compare(b.Seconds, a.Seconds) })
	return all[:min(len(all), maxHeld)]
}

// Report describes the health of a member. Its JSON is part of the protocol between members, so existing fields must
// not be changed or removed.
type Report struct {
	Version string    `json:"version"`
	Started time.Time `json:"started"`
	// Time and Revision are the member's clock and closed revision when it completed the report.
	Time     time.Time `json:"time"`
	Revision int64     `json:"revision"`
	// DiskLeft and DiskTotal are the free and total bytes of the data directory's file system, or 0 if unknown.
	DiskLeft  uint64 `json:"diskLeft"`
	DiskTotal uint64 `json:"diskTotal"`
	// SyncP99 is an upper bound on the 99th-percentile latency of recent log syncs, or 0 if there were none.
	SyncP99 time.Duration `json:"sync"`
	// CertExpiry is the earliest expiry of the member's certificates, or zero if it has none.
	CertExpiry time.Time `json:"expires,omitzero"`
	// Backups are the times of the latest backups and snapshots that the member has served, oldest first.
	Backups []time.Time `json:"backups,omitempty"`
	// LastFetch is when "backup follow" last fetched changes from the member. It is zero if there was no fetch.
	LastFetch time.Time `json:"followed,omitzero"`
	// Rehearsal holds the times that "backup follow" has reported with its last fetch.
	Rehearsal Rehearsal `json:"rehearsal,omitzero"`
	// LastRemoval is when the member last noticed that a member had been removed. It is zero if it noticed no removal.
	LastRemoval time.Time `json:"lastRemoval,omitzero"`
	Findings    []Finding `json:"findings,omitempty"`

	// IsReady reports whether the member passes the checks of /readyz. The last release sends neither it nor the fields below.
	IsReady *bool `json:"ready,omitempty"`
	// Leader is the leader that the member knows, or 0.
	Leader uint64 `json:"leader,omitempty"`
	// Term is the member's raft term.
	Term uint64 `json:"term,omitempty"`
	// Reaches holds the IDs of the other members to which the member is connected.
	Reaches []uint64 `json:"reaches,omitempty"`
	// QuotaBytes is the member's quota for the whole store, or 0 if it has none.
	QuotaBytes int64 `json:"quota,omitempty"`
	// Held lists the resources whose writes the member has held back longest.
	Held []Held `json:"held,omitempty"`
}

func (r *Report) isOfLastRelease() bool { return r.IsReady == nil }

func (r *Report) isReady() bool {
	if !r.isOfLastRelease() {
		return *r.IsReady
	}
	// These are the words in which the last release reports a failed check.
	return !slices.ContainsFunc(r.Findings, func(f Finding) bool {
		return f.beginsWith("The member cannot read", "The member is a learner", "No leader is known", "The disk does not work",
			"The disk is nearly full", "Watches and reads are blocked", "Raft group ", "A linearizable read")
	})
}

// FormatDuration formats a duration in words, rounded down.
func FormatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d >= 2*day:
		return fmt.Sprintf("%d days", d/day)
	case d >= 2*time.Hour:
		return fmt.Sprintf("%d hours", d/time.Hour)
	case d >= 2*time.Minute:
		return fmt.Sprintf("%d minutes", d/time.Minute)
	case d >= 2*time.Second:
		return fmt.Sprintf("%d seconds", d/time.Second)
	}
	return "a second"
}
