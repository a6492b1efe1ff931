package records

import (
	"encoding/json"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// MigrationTable names the table that describes a migration from another cluster. The row MigrationOn exists while the
// migration runs. During that time, client writes are refused and no lease expires.
const (
	MigrationTable = "mirror"
	MigrationOn    = "on"
)

// A Gap is a range of revisions that a migration has missed, because the source had compacted them. From and To are the
// complete revisions before and after it.
type Gap struct{ From, To int64 }

// migration is the part of a row of MigrationTable that tells which revisions are complete. The package
// gateway/internal/service/migrationsvc writes the rows, and describes their fields.
type migration struct {
	Base, GapEnd, GapFloor int64
	Gaps                   []Gap
	ClusterID              uint64
	Mirror                 bool
}

func decodeMigration(row []byte) (m migration, err error) {
	if err := json.Unmarshal(row, &m); err != nil {
		return m, fmt.Errorf("member: cannot decode the record of a migration: %w", err)
	}
	return m, nil
}

// MigrationHistory returns the revision at which the history of a migrated cluster starts, and the gaps in that history,
// oldest first. The revision is 0 if there was no migration.
//
// REQUIRES: the databases stay open during the call (see node.Env.Hold).
func (rs *Cache) MigrationHistory() (start int64, gaps []Gap, err error) {
	_, rows, err := rs.Read(MigrationTable)
	for _, row := range rows {
		m, err := decodeMigration(row)
		if err != nil {
			return 0, nil, err
		}
		start = max(start, m.Base, m.GapFloor)
		if n := len(m.Gaps); n > 0 && m.Gaps[n-1].To == m.GapEnd {
			gaps = m.Gaps // Only one migration can have copied keys, because it needs an empty cluster.
		} else {
			start = max(start, m.GapEnd) // An older release records only the end of the last gap.
		}
	}
	return start, gaps, err
}

// MigrationFloor returns the revision from which the running migration has copied, or will copy, every revision. It
// returns 0 if no migration runs.
//
// REQUIRES: the databases stay open during the call (see node.Env.Hold).
func (rs *Cache) MigrationFloor() (int64, error) {
	_, rows, err := rs.Read(MigrationTable)
	if rows[MigrationOn] == nil {
		return 0, err
	}
	m, err := decodeMigration(rows[MigrationOn])
	if m.Mirror && m.ClusterID == 0 {
		return mvcc.FirstRevision + 1, err // The mirror has not reached its source, so its empty state is no copy.
	}
	return max(m.Base, m.GapEnd), err
}
