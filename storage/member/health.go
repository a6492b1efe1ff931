package member

import (
	"context"
	"errors"
	"time"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Compare calls [checksum.Comparer.Compare].
func (m *Member) Compare(ctx context.Context) (Comparison, error) {
	return m.comparer.Compare(ctx)
}

// CompareSelf calls [checksum.Comparer.CompareSelf].
func (m *Member) CompareSelf(ctx context.Context) (Comparison, error) {
	return m.comparer.CompareSelf(ctx)
}

// HashKV calls [checksum.Hasher.HashKV].
func (m *Member) HashKV(ctx context.Context, rev int64) (HashResult, error) {
	return m.hasher.HashKV(ctx, rev)
}

// Hash calls [checksum.Hasher.Hash].
func (m *Member) Hash(ctx context.Context) (uint32, int64, error) {
	return m.hasher.Hash(ctx)
}

// Alive is a liveness probe: it checks that the given key can be read from the local state. It needs no quorum, and
// works while a raft snapshot is being installed.
func (m *Member) Alive(key []byte) error {
	_, err := heldReader{m.replicas.Space, m.env}.Get(key, m.replicas.Line.CompleteRevision(m.replicas.Groups))
	if errors.Is(err, mvcc.ErrCompacted) {
		return nil // Not a failure: this can happen if a raft snapshot is installed during the read.
	}
	return err
}

// Checks returns the health checks: one per group, one for the closed revision, one for the disk, and one for
// repairs. The list never changes.
func (m *Member) Checks() []Check {
	return append(m.health.Checks(), Check{Name: "repair", Run: m.recovery.Check})
}

// IsFollowing calls [health.Monitor.IsFollowing].
func (m *Member) IsFollowing() bool {
	return m.health.IsFollowing()
}

// LeaderSilence calls [health.Monitor.LeaderSilence].
func (m *Member) LeaderSilence() time.Duration {
	return m.health.LeaderSilence()
}
