package member

import (
	"encoding/json"
	"fmt"
)

// MirrorTable is the name of a table of records. The table identifies the source cluster of a migration. While
// it has a row with the key MirrorOn, only evaluate.Mirror may change keys, and no lease expires.
const (
	MirrorTable = "mirror"
	MirrorOn    = "on"
)

// loadMirroring sets m.mirroring from this member's copy of [MirrorTable], and pauses or resumes the expiry of leases.
//
// It runs before a write to the table is acknowledged. So a request that is sent after the acknowledgement is evaluated
// with the new value of m.mirroring. Earlier requests may still be in flight, but an [evaluate.Mirror] request waits
// until they have finished.
func (m *Member) loadMirroring() error {
	_, rows, err := m.records.read(MirrorTable)
	if err != nil {
		return err
	}
	_, on := rows[MirrorOn]
	m.mirroring.Store(on)
	return m.maybePauseLeases()
}

// mirrorBase returns the highest compacted revision that a migration has found in its source cluster, or 0. The
// migration could not copy the versions that the source had compacted, so versions below that revision may be missing
// here.
func (rs *records) mirrorBase() (base int64, err error) {
	_, rows, err := rs.read(MirrorTable)
	for _, row := range rows {
		var migration struct{ Base, GapEnd int64 }
		if err := json.Unmarshal(row, &migration); err != nil {
			return 0, fmt.Errorf("member: cannot decode the record of a migration: %w", err)
		}
		base = max(base, migration.Base, migration.GapEnd)
	}
	return base, err
}
