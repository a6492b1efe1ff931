package member

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/alarm"
)

// MirrorTable names the table that describes a migration from another cluster. The row MirrorOn exists while the
// migration runs. During that time, client writes are refused and no lease expires.
const (
	MirrorTable = "mirror"
	MirrorOn    = "on"
)

// restrictions tracks the conditions that stop writes or lease expiry, according to this member's replica of core.
type restrictions struct {
	*env
	records *records
	leases  *leases

	// mu serializes the calls of load. Lock order: mu before the locks of records and of the Lessor.
	mu sync.Mutex
	// corrupt is set while any member has a CORRUPT alarm.
	corrupt atomic.Bool
	// mirroring is set while a migration from another cluster is running.
	mirroring atomic.Bool
	// released is set by Member.ReleaseLeases. Until then, Config.HoldLeases keeps leases from expiring.
	released atomic.Bool
}

// load reads the alarms and [MirrorTable], and then pauses or resumes lease expiry.
//
// Call it before answering the request that starts a migration, so that all later client writes are refused. Writes
// that are already in flight are safe, because [evaluate.Mirror] waits for them.
func (rs *restrictions) load() error {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	_, migrations, err := rs.records.read(MirrorTable)
	if err != nil {
		return err
	}
	_, alarms, err := rs.records.read(alarm.Table)
	if err != nil {
		return err
	}
	_, mirroring := migrations[MirrorOn]
	corrupt := false
	for row := range alarms {
		a, ok := alarm.Parse(row)
		corrupt = corrupt || ok && a.Kind == alarm.Corrupt
	}
	rs.mirroring.Store(mirroring)
	rs.corrupt.Store(corrupt)
	// During a migration, clients send their lease renewals to the old cluster.
	rs.leases.Pause(corrupt || mirroring || rs.cfg.HoldLeases && !rs.released.Load(), rs.cfg.electionTimeout())
	return nil
}

// ReleaseLeases ends the pause in lease expiry that Config.HoldLeases requested.
func (m *Member) ReleaseLeases(ctx context.Context) error {
	m.restrictions.released.Store(true)
	return m.withDatabases(ctx, func(context.Context) error { return m.restrictions.load() })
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
