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

// loadMirroring loads MirrorTable from this member's replica of core.
//
// loadMirroring runs before a write to the table is acknowledged. So the sequencer uses the new value of m.mirroring
// for all requests that follow the acknowledgement. Requests evaluated with the old value may still be in flight, but a
// Mirror request waits until they have finished.
func (m *Member) loadMirroring() error {
	_, rows, err := m.records.read(MirrorTable)
	if err != nil {
		return err
	}
	_, on := rows[MirrorOn]
	m.mirroring.Store(on)
	return m.maybePauseLeases()
}

// mirrorBase returns the revision at which the source of a migration was compacted, or 0. The migration has copied
// only some of the versions up to that revision.
func (rs *records) mirrorBase() (base int64, err error) {
	_, rows, err := rs.read(MirrorTable)
	for _, row := range rows {
		var migration struct{ Base int64 }
		if err := json.Unmarshal(row, &migration); err != nil {
			return 0, fmt.Errorf("member: cannot decode the record of a migration: %w", err)
		}
		base = max(base, migration.Base)
	}
	return base, err
}
