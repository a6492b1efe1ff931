package member

import (
	"encoding/json"
	"fmt"
)

// MirrorTable is the table of records that identifies the source cluster of a migration. While it has a row with the
// key MirrorOn, only evaluate.Mirror may change keys, and no lease expires.
const (
	MirrorTable = "mirror"
	MirrorOn    = "on"
)

// loadMirroring sets m.mirroring from this member's copy of [MirrorTable], and pauses or resumes the expiry of leases.
//
// A write to MirrorTable is acknowledged only after loadMirroring has run. So every request sent after the
// acknowledgement sees the new value of m.mirroring. Earlier requests may still be running with the old value, so
// [evaluate.Mirror] waits until they have finished.
func (m *Member) loadMirroring() error {
	_, rows, err := m.records.read(MirrorTable)
	if err != nil {
		return err
	}
	_, on := rows[MirrorOn]
	m.mirroring.Store(on)
	return m.maybePauseLeases()
}

// mirrorBase returns the source cluster's highest compacted revision that a migration has recorded, or 0. Versions
// below that revision may be missing here, because the migration could not copy them.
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
