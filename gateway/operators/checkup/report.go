package checkup

import (
	"fmt"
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
