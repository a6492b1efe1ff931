package member

import (
	"encoding/json"
	"fmt"
)

// MirrorTable names the table that describes a migration from another cluster. The row MirrorOn exists while the
// migration runs. During that time, client writes are refused and no lease expires.
const (
	MirrorTable = "mirror"
	MirrorOn    = "on"
)

// loadMirroring checks [MirrorTable] for a running migration, and caches the answer in m.mirroring.
//
// Call it before answering the request that starts a migration, so that all later client writes are refused. Writes
// that are already in flight are safe, because [evaluate.Mirror] waits for them.
func (m *Member) loadMirroring() error {
	_, rows, err := m.records.read(MirrorTable)
	if err != nil {
		return err
	}
	_, on := rows[MirrorOn]
	m.mirroring.Store(on)
	return m.updateRestrictions()
}

// mirrorBase returns the revision at which the history of a migrated cluster starts, or 0 if there was no migration.
// Versions of keys before that revision may be missing, because the source cluster had compacted them.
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
