package member

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/internal/leasing"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/records"
)

// restrictions tracks the conditions that stop writes or lease expiry, according to this member's replica of core.
type restrictions struct {
	env     *node.Env
	records *records.Cache
	leases  *leasing.Leases
	// holdLeases is Config.HoldLeases.
	holdLeases bool

	// mu serializes the calls of load. Lock order: mu before the locks of records and of the Lessor.
	mu sync.Mutex
	// corrupt is set while any member has a CORRUPT alarm.
	corrupt atomic.Bool
	// migrating is set while a migration from another cluster is running.
	migrating atomic.Bool
	// released is set by Member.ReleaseLeases. Until then, Config.HoldLeases keeps leases from expiring.
	released atomic.Bool
}

// load reads the alarms and [MigrationTable], and then pauses or resumes lease expiry.
//
// Call it before answering the request that starts a migration, so that all later client writes are refused. Writes
// that are already in flight are safe, because [evaluate.Import] waits for them.
func (rs *restrictions) load() error {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	_, migrations, err := rs.records.Read(MigrationTable)
	if err != nil {
		return err
	}
	_, alarms, err := rs.records.Read(alarm.Table)
	if err != nil {
		return err
	}
	_, migrating := migrations[MigrationOn]
	corrupt := false
	for row := range alarms {
		a, ok := alarm.Parse(row)
		corrupt = corrupt || (ok && a.Kind == alarm.Corrupt)
	}
	rs.migrating.Store(migrating)
	rs.corrupt.Store(corrupt)
	// During a migration, clients send their lease renewals to the old cluster.
	rs.leases.Pause(corrupt || migrating || (rs.holdLeases && !rs.released.Load()), rs.env.ElectionTimeout())
	return nil
}

// ReleaseLeases ends the pause in lease expiry that Config.HoldLeases requested.
func (m *Member) ReleaseLeases(ctx context.Context) error {
	m.restrictions.released.Store(true)
	return m.env.WithDatabases(ctx, func(context.Context) error { return m.restrictions.load() })
}
