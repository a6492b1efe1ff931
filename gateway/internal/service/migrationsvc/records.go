package migrationsvc

import (
	"context"
	"encoding/json"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// RecordReader is the part of gateway.Store that reads tables of records.
type RecordReader interface {
	Records(table string) (version int64, rows map[string][]byte, err error)
	LinearizableRecords(ctx context.Context, table string) (version int64, rows map[string][]byte, err error)
}

// migrationRecord describes a running, finished or aborted migration. It is stored as JSON in member.MigrationTable.
type migrationRecord struct {
	// ClusterID is the source's. It is 0 until a mirror has reached its source.
	ClusterID uint64 `json:"clusterID"`
	Name      string `json:"name"`
	// Overrides is migrationpb.Source.Overrides. Older releases drop it.
	Overrides []string `json:"overrides,omitempty"`
	// Base is the source cluster's compacted revision at the time of the migration's first snapshot. Never update it
	// while the migration runs, because older releases of "pebbledash migrate" rely on the original value.
	Base int64 `json:"base"`
	// GapEnd is 0 unless the source cluster compacted some revisions before the migration could copy them. It is then
	// the revision of the latest such compaction. This cluster may lack versions below that revision.
	GapEnd int64 `json:"gapEnd,omitempty"`
	// Gaps lists the latest gaps, oldest first. Older releases drop this field and the next.
	Gaps []gapRecord `json:"gaps,omitempty"`
	// GapFloor is the end of the newest gap that Gaps lacks.
	GapFloor int64 `json:"gapFloor,omitempty"`
	// Empty is set once Begin has verified that this cluster holds no data. Copying must not start before that.
	Empty bool `json:"empty,omitempty"`
	// IsMirror is set if "pebbledash mirror" has begun the migration.
	IsMirror bool `json:"mirror,omitempty"`
	// Revision is the revision at which the migration finished.
	Revision int64 `json:"revision,omitempty"`
}

// gapRecord describes revisions that the source compacted before they were copied.
type gapRecord struct {
	// From is the last complete revision before the gap.
	From int64 `json:"from"`
	// To is the first complete revision after the gap.
	To int64 `json:"to"`
	// Time is when the gap was found, in Unix seconds.
	Time int64 `json:"time"`
}

// maxGaps limits the length of migrationRecord.Gaps.
const maxGaps = 64

// addGap records that the copy jumps from one revision to another.
func (r *migrationRecord) addGap(from, to int64, now time.Time) {
	last := len(r.Gaps) - 1
	if last < 0 || r.Gaps[last].To != r.GapEnd {
		r.Gaps = nil
		r.GapFloor = r.GapEnd
	}
	switch {
	case from > mvcc.FirstRevision && from >= max(r.Base, r.GapEnd):
		r.Gaps = append(r.Gaps, gapRecord{From: from, To: to, Time: now.Unix()})
	case len(r.Gaps) > 0:
		r.Gaps[last].To = to // The last gap was never filled.
	default:
		r.GapFloor = to // No revision is complete yet.
	}
	if len(r.Gaps) > maxGaps {
		r.GapFloor = r.Gaps[0].To
		r.Gaps = r.Gaps[1:]
	}
	r.GapEnd = to
}

// migrations holds the decoded contents of [member.MigrationTable], the table in which the cluster records its migrations.
type migrations struct {
	version int64
	// running is the migration in progress, or nil.
	running *migrationRecord
	// finished is the last migration that has finished, or nil.
	finished *migrationRecord
}

// localMigrations reads this member's copy of the migration records, which may be stale.
func localMigrations(store RecordReader) (migrations, error) {
	return decodeMigrations(store.Records(member.MigrationTable))
}

// currentMigrations reads the migration records linearizably.
func currentMigrations(ctx context.Context, store RecordReader) (migrations, error) {
	return decodeMigrations(store.LinearizableRecords(ctx, member.MigrationTable))
}

func decodeMigrations(version int64, rows map[string][]byte, err error) (migrations, error) {
	m := migrations{version: version}
	for name, to := range map[string]**migrationRecord{member.MigrationOn: &m.running, finishedRow: &m.finished} {
		if row, ok := rows[name]; ok && err == nil {
			*to = new(migrationRecord)
			err = json.Unmarshal(row, *to)
		}
	}
	return m, err
}

// MigratingError returns the error for a write during a migration.
func MigratingError(store RecordReader) error {
	m, err := localMigrations(store)
	if err != nil || m.running == nil {
		return rpcerr.ToGRPC(evaluate.ErrMigrating)
	}
	if m.running.IsMirror {
		return status.Error(codes.FailedPrecondition, `pebbledash: this member is a mirror, and takes no writes; write to its source, `+
			`or make it the store with "pebbledash mirror promote" or "pebbledash migrate finish"`)
	}
	return status.Errorf(codes.FailedPrecondition,
		"pebbledash: a migration from %s (cluster %s) is running; client writes are refused until you run "+
			`"pebbledash migrate finish" or "pebbledash migrate abort"`,
		m.running.Name, member.FormatID(m.running.ClusterID))
}

// IsMigrating reports whether this member knows of a running migration.
func IsMigrating(store RecordReader) bool {
	m, _ := localMigrations(store)
	return m.running != nil
}

// CheckNotMigrating returns an error while a migration is running. Users and roles must not change during that time.
func CheckNotMigrating(ctx context.Context, store RecordReader) error {
	m, err := currentMigrations(ctx, store)
	if err == nil && m.running != nil {
		err = MigratingError(store)
	}
	return err
}

// writeRow writes a row of member.MigrationTable. It fails if the table has changed since m was read. If name is not
// member.MigrationOn, writeRow also ends the running migration.
func (s *Server) writeRow(ctx context.Context, m migrations, name string, row *migrationRecord) error {
	w := mvcc.RecordWrite{Key: name}
	var err error
	if row != nil {
		if w.Value, err = json.Marshal(row); err != nil {
			return err
		}
	}
	writes := []mvcc.RecordWrite{w}
	if name != member.MigrationOn {
		writes = append(writes, mvcc.RecordWrite{Key: member.MigrationOn})
	}
	_, err = s.Store.WriteRecords(ctx, member.MigrationTable, m.version, writes)
	return err
}

// checkSource checks that a migration is running and that its source is the given cluster.
func (m *migrations) checkSource(clusterID uint64) error {
	switch {
	case m.running == nil || !m.running.Empty:
		return evaluate.ErrNotMigrating
	case m.running.ClusterID != clusterID:
		return status.Errorf(codes.FailedPrecondition, "pebbledash: the running migration is from cluster %s, not from %s",
			member.FormatID(m.running.ClusterID), member.FormatID(clusterID))
	}
	return nil
}
