package snapshot

import (
	"encoding/json"
	"fmt"

	"go.etcd.io/bbolt"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// QuotasTable is the table of records with the stored quotas of control planes and raft groups. gateway/controlplanes
// defines its rows.
const QuotasTable = "quotas"

// rowQuotas is the row of the bucket "meta" that holds [Quotas]. etcd keeps it, and does not use it.
const rowQuotas = "pebbledashQuotas"

// Quotas is a copy of [QuotasTable]. Its JSON is part of the file format, and should not be changed.
type Quotas struct {
	// Revision is the store's revision at the time of the copy.
	Revision int64             `json:"revision"`
	Rows     map[string]string `json:"rows"`
}

// AreCurrent reports whether the quotas belong to a file whose newest version has the given revision. If not, etcd has
// written to the file, and the control planes might have outgrown them.
func (q Quotas) AreCurrent(newestRevision int64) bool { return newestRevision <= q.Revision }

// QuotasOf takes a revision and the rows of [QuotasTable].
func QuotasOf(revision int64, rows map[string][]byte) Quotas {
	q := Quotas{Revision: revision, Rows: map[string]string{}}
	for key, value := range rows {
		q.Rows[key] = string(value)
	}
	return q
}

// addQuotas adds rowQuotas to the rows of the bucket "meta", if the view has any quotas.
func addQuotas(meta map[string][]byte, view *mvcc.View) error {
	_, rows, err := view.Records(QuotasTable)
	if err == nil && len(rows) > 0 {
		meta[rowQuotas], err = json.Marshal(QuotasOf(view.Revision, rows))
	}
	return err
}

// Quotas returns the stored quotas. A file from etcd has none.
func (f *File) Quotas() (q Quotas, err error) {
	err = f.view(func(tx *bbolt.Tx) error {
		if row := metaRow(tx, rowQuotas); row != nil {
			if err := json.Unmarshal(row, &q); err != nil {
				return fmt.Errorf("the quotas of control planes are malformed: %w", err)
			}
		}
		return nil
	})
	return q, err
}
