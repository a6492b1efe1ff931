package backupclient

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// hashTimeout is the timeout for a HashKV call. It is long because the member must read its whole store.
const hashTimeout = 30 * time.Minute

// Hash returns a member's HashKV at a revision.
func Hash(ctx context.Context, cfg dial.Config, revision int64) (hash backup.Hash, err error) {
	conn, err := dial.First(ctx, cfg, func(ctx context.Context, conn *grpc.ClientConn) error {
		hash, err = hashKV(ctx, conn, revision)
		return err
	})
	if err != nil {
		return hash, err
	}
	return hash, conn.Close()
}

// hashKV asks a member for its hash at a revision. It gives up after hashTimeout.
func hashKV(ctx context.Context, conn *grpc.ClientConn, revision int64) (backup.Hash, error) {
	ctx, cancel := context.WithTimeout(ctx, hashTimeout)
	defer cancel()
	r, err := pb.NewMaintenanceClient(conn).HashKV(ctx, &pb.HashKVRequest{Revision: revision})
	// Before the first compaction, HashKV reports a compact revision of -1. Use 0 instead.
	return backup.Hash{Sum: r.GetHash(), Compacted: max(r.GetCompactRevision(), 0)}, err
}

// askHash asks the member for its HashKV at the backup's revision, so that the restored data can be verified later. It
// returns nil if no suitable hash is available.
func askHash(ctx context.Context, conn *grpc.ClientConn, head *backuppb.Head) *backup.Hash {
	// Discard the hash if its compact revision is older than the backup's compact revision. Such a hash covers versions
	// that the backup lacks. This happens if the store was compacted at exactly head.Revision: as in etcd, HashKV then
	// returns the hash from before the compaction.
	if hash, err := hashKV(ctx, conn, head.Revision); err == nil && hash.Compacted >= head.Compacted {
		return &hash
	}
	return nil
}
