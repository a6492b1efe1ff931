package migrate

import (
	"time"
)

// Phase is a stage of a migration.
type Phase string

// The phases, in order.
const (
	Fetching  Phase = "fetching the snapshot"
	Replaying Phase = "replaying the snapshot"
	Copying   Phase = "copying" // single resources, in place of the two phases above
	CatchUp   Phase = "catching up"
	InStep    Phase = "in step"
)

// Progress describes the state of a migration.
type Progress struct {
	Phase Phase
	// Revision is the destination's revision. SourceRevision is the source's revision. Each is 0 if unknown.
	Revision, SourceRevision int64
	// Bytes is how much of the snapshot has been downloaded.
	Bytes int64
	// TotalBytes is the snapshot's total size.
	TotalBytes int64
	// Prefix begins the keys that are being copied, and Keys counts those that are done.
	Prefix string
	Keys   int64
	// Lag is the latest measured delay from receiving a change to getting the destination's acknowledgment.
	Lag time.Duration
	// SpaceWarning holds a warning if the destination is low on space, and is "" otherwise. [Finish] fails while there
	// is such a warning.
	SpaceWarning string
	// SourceWarning names the source's alarms, or says why its users cannot be copied. It is "" if all is well.
	SourceWarning string
	// SilentSince is when the source has ceased to answer, or zero.
	SilentSince time.Time
}

func (m *migration) phase() Phase {
	if m.batch.lastAcked >= m.head && m.silentSince.IsZero() {
		return InStep
	}
	return CatchUp
}

func (m *migration) report(phase Phase) {
	m.cfg.Report(Progress{
		Phase: phase, Revision: m.batch.lastAcked, SourceRevision: m.head, Lag: m.lag,
		SpaceWarning: m.spaceWarning, SourceWarning: m.users.warning(), SilentSince: m.silentSince,
	})
}
