package bootstrap

import (
	"cmp"
	"log/slog"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// restoreQuotas restores the stored quotas from cfg.File, whose newest version has the given revision.
func restoreQuotas(cfg RestoreConfig, to *mvcc.Restore, newestRevision int64) error {
	quotas, err := cfg.File.Quotas()
	if err != nil || len(quotas.Rows) == 0 {
		return err
	}
	if !quotas.AreCurrent(newestRevision) {
		cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)).Warn("dropping the stored quotas, because etcd has run without them",
			"quota_bytes", quotas.Rows, "remedy", `store them again with "pebbledash quota set"`)
		return nil
	}
	var rows []mvcc.RecordWrite
	for key, value := range quotas.Rows {
		rows = append(rows, mvcc.RecordWrite{Key: key, Value: []byte(value)})
	}
	return to.Records(snapshot.QuotasTable, rows)
}

// noteQuotas changes res.source if the restored state has a table of quotas. Older releases restore the same source
// without it, and members whose states differ must refuse each other.
func noteQuotas(db *engine.DB, res *RestoreResult) error {
	core, err := mvcc.Open(db, mvcc.CoreGroup)
	if err != nil {
		return err
	}
	version, _, err := core.Records(snapshot.QuotasTable)
	if version > 0 {
		res.source += ", with stored quotas"
	}
	return err
}
