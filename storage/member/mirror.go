package member

// MirrorTable is the table of records that names the source cluster of a migration. While it has the row MirrorOn,
// evaluation accepts only evaluate.Mirror, and no lease expires.
const (
	MirrorTable = "mirror"
	MirrorOn    = "on"
)

// loadMirroring loads MirrorTable from this member's replica of core. After a write to the table, it runs before that
// write is acknowledged, so the sequencer evaluates every later request with the new value. A Mirror request waits for
// the requests that were already in flight.
func (m *Member) loadMirroring() error {
	_, rows, err := m.records.read(MirrorTable)
	if err != nil {
		return err
	}
	_, on := rows[MirrorOn]
	m.mirroring.Store(on)
	// During mirroring, clients renew their leases at the source cluster and not here. So pause the expiry, and give
	// the leases extra time when mirroring ends.
	m.leases.Pause(on, m.cfg.electionTimeout())
	return nil
}
