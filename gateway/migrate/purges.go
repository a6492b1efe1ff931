package migrate

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// followPurges repeats the source's purges at the destination, as far as that has reached their revisions. st is the
// destination's status.
func (m *migration) followPurges(ctx context.Context, st *migrationpb.StatusResponse) error {
	if !m.src.runsPebbledash {
		return nil
	}
	// The first snapshot lacked the values of earlier purges.
	listed, err := m.src.migration.Purges(ctx, &migrationpb.PurgesRequest{AfterNumber: st.FollowedPurge, AfterRevision: st.Base})
	if err != nil && status.Code(err) != codes.Unimplemented {
		return fmt.Errorf("source: %w", err)
	}
	for _, purge := range listed.GetPurges() {
		if purge.Revision > st.GetHeader().GetRevision() {
			break
		}
		if _, err := m.dst.migration.FollowPurge(ctx, &migrationpb.FollowPurgeRequest{ClusterId: m.source.ClusterId, Purge: purge}); err != nil {
			return fmt.Errorf("destination: cannot repeat the source's purge %d: %w", purge.Number, err)
		}
	}
	return nil
}

// hashAfterPurge is hashBoth for a destination that a purge has compacted further than its source. The source's hash then comes
// from a snapshot. Both results are nil for any other destination.
func (m *migration) hashAfterPurge(ctx context.Context, revision int64) (got, want *pb.HashKVResponse, err error) {
	st, err := m.dst.migration.Status(ctx, &migrationpb.StatusRequest{})
	if err != nil {
		return nil, nil, fmt.Errorf("destination: %w", err)
	}
	purged := st.CompactRevision
	compacted, err := m.src.compacted(ctx, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("source: %w", err)
	}
	if max(compacted, mvcc.FirstRevision) >= purged {
		return nil, nil, nil
	}
	if got, err = m.dst.hash(ctx, revision, purged); err != nil {
		return nil, nil, fmt.Errorf("destination: %w", err)
	}
	if !sameCompaction(got.CompactRevision, purged) {
		return nil, nil, errCompactedDuringCompare
	}
	hash, err := readSnapshot(ctx, m, m.cfg.Report, func(file *snapshot.File) (uint32, error) {
		now, _, err := file.Compacted()
		if err != nil {
			return 0, err
		}
		if now > purged {
			return 0, errCompactedDuringCompare
		}
		hash, last, err := file.HashKV(ctx, revision, purged)
		if err == nil && last < revision {
			return 0, errOldSnapshot
		}
		return hash, err
	})
	return got, &pb.HashKVResponse{Hash: hash, CompactRevision: purged}, err
}

// UnpurgedCopies describes the copies in the mirror's directory that a purge does not reach, each with the remedy.
func (s *Mirror) UnpurgedCopies() (problems []string) {
	describe := func(folder, prefix, format string) {
		dir := filepath.Join(s.cfg.DataDir, folder)
		entries, err := os.ReadDir(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			problems = append(problems, fmt.Sprintf("cannot look for further copies: %v", err))
		}
		for _, e := range entries {
			switch path := filepath.Join(dir, e.Name()); {
			case isPromotedCopy(path):
				problems = append(problems, path+" was promoted, and is a store of its own; purge there")
			case strings.HasPrefix(e.Name(), prefix):
				problems = append(problems, fmt.Sprintf(format, path))
			}
		}
	}
	describe(earlierName, "", `%[1]s is an earlier copy; delete it, or serve it with "pebbledash mirror --data-dir=%[1]s" and purge there, `+
		"which keeps its last values")
	describe(incomingName, snapshotPrefix, "%s is a snapshot of the source; the mirror deletes it after use, so purge again then")
	return problems
}

// IsFrozen reports whether the directory holds an earlier copy that is not being promoted. Its history must stay as it is.
func (s *Mirror) IsFrozen() bool {
	notes := s.dir.notes()
	return notes.IsEarlier && !notes.IsPromoted && notes.PromoteTo == 0
}
