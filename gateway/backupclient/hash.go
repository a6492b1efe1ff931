package backupclient

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// hashLimit is the timeout for a HashKV call. It is long because the member must read its whole store.
const hashLimit = 30 * time.Minute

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

// hashKV calls HashKV, and gives up after hashLimit.
func hashKV(ctx context.Context, conn *grpc.ClientConn, revision int64) (backup.Hash, error) {
	ctx, cancel := context.WithTimeout(ctx, hashLimit)
	defer cancel()
	r, err := pb.NewMaintenanceClient(conn).HashKV(ctx, &pb.HashKVRequest{Revision: revision})
	// Map -1, which HashKV reports before the first compaction, to 0.
	return backup.Hash{Sum: r.GetHash(), Compacted: max(r.GetCompactRevision(), 0)}, err
}
