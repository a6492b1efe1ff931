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

// loadMirroring reads from [MirrorTable] whether a migration is running. It runs before a change to the table is
// acknowledged, so later requests see the change. Writes already under way are safe: [evaluate.Mirror] waits for them.
func (m *Member) loadMirroring() error {
	_, rows, err := m.records.read(MirrorTable)
	if err != nil {
		return err
	}
	_, on := rows[MirrorOn]
	m.mirroring.Store(on)
	return m.maybePauseLeases()
}

// mirrorBase returns the revision from which a migration has copied every version, or 0. The source may have compacted
// earlier versions.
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
