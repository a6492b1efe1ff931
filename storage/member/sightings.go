package member

import (
	"context"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/internal/records"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// MaxSightingAge is [records.MaxSightingAge].
const MaxSightingAge = records.MaxSightingAge

// Sight calls [records.Sightings.Sight].
func (m *Member) Sight(ctx context.Context, revision int64, age time.Duration) error {
	return m.sightings.Sight(ctx, revision, age)
}

// doImport is Do for revisions of a migration's source.
func (m *Member) doImport(ctx context.Context, op *evaluate.Import, checked evaluate.TableVersion) (res evaluate.Result, err error) {
	err = m.sightings.Import(ctx, op.Revisions[len(op.Revisions)-1].Revision, func() (err error) {
		res, err = m.writes.do(ctx, op, checked)
		return err
	})
	return res, err
}

// endsMigration reports whether the writes to a table end the running migration.
func endsMigration(table string, writes []mvcc.RecordWrite) bool {
	return table == MigrationTable && slices.ContainsFunc(writes, func(w mvcc.RecordWrite) bool { return w.Key == MigrationOn && w.Value == nil })
}

// saveSighting keeps a stop from costing a copy the time that it has seen since its last change.
func (m *Member) saveSighting() {
	ctx, cancel := context.WithTimeout(m.env.StopCtx(), m.env.ElectionTimeout())
	defer cancel()
	if err := m.sightings.Save(ctx); err != nil {
		m.env.Logger.Warn("cannot note when the copy was last in step; its history ends up to a minute earlier", "error", err)
	}
}
