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

// loadMirroring reads from [MirrorTable] whether a migration is running. During a migration, the member refuses
// ordinary writes, and leases do not expire.
//
// loadMirroring runs before a change to the table is acknowledged, so all later requests see the change. Earlier writes
// may still be running, and [evaluate.Mirror] waits for them.
func (m *Member) loadMirroring() error {
	_, rows, err := m.records.read(MirrorTable)
	if err != nil {
		return err
	}
	_, on := rows[MirrorOn]
	m.mirroring.Store(on)
	return m.maybePauseLeases()
}

// mirrorBase returns the revision below which a migration may have missed versions, or 0 if there is no such revision.
// The source cluster had already compacted the missed versions, either before the migration began or while it ran.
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
