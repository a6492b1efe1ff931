package member

// MirrorTable is the table of records that names the cluster that this one mirrors. While it has the row
// MirrorOn, evaluation accepts only evaluate.Mirror, and no lease expires.
const (
	MirrorTable = "mirror"
	MirrorOn    = "on"
)

// lookAtMirror reads MirrorTable as core has applied it here. It runs before the writer of the row is
// answered, so the sequencer evaluates every later request with the new value. A Mirror waits for the
// requests that were already in flight.
func (m *Member) lookAtMirror() error {
	_, rows, err := m.records.read(MirrorTable)
	if err != nil {
		return err
	}
	_, on := rows[MirrorOn]
	m.mirroring.Store(on)
	// Clients have renewed their leases at the source, so the leases get extra time when mirroring ends.
	m.leases.Pause(on, m.cfg.electionTimeout())
	return nil
}
