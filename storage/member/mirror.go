package member

// MirrorTable is the table of records that names the source cluster of a migration. While it has the row MirrorOn,
// evaluation accepts only evaluate.Mirror, and no lease expires.
const (
	MirrorTable = "mirror"
	MirrorOn    = "on"
)

// loadMirroring loads MirrorTable from this member's replica of core. It runs before a write to the table is
// acknowledged, so the sequencer evaluates every later request with the new value. A Mirror request waits for the
// requests that were already in flight.
func (m *Member) loadMirroring() error {
	_, rows, err := m.records.read(MirrorTable)
	if err != nil {
		return err
	}
	_, on := rows[MirrorOn]
	m.mirroring.Store(on)
	// During mirroring, clients renew their leases at the source cluster, so the leases get extra time when
	// mirroring ends.
	m.leases.Pause(on, m.cfg.electionTimeout())
	return nil
}
