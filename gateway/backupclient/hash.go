package backupclient

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// hashTimeout is the timeout for a HashKV call. It is long because the member must read its whole store.
const hashTimeout = 30 * time.Minute

// hashAttempts is how often a busy member is asked for its hash. It lets each attempt wait before it refuses.
const hashAttempts = 4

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
	var r *pb.HashKVResponse
	var err error
	for range hashAttempts {
		r, err = pb.NewMaintenanceClient(conn).HashKV(ctx, &pb.HashKVRequest{Revision: revision})
		if !rpcerr.IsRefusal(err) {
			break
		}
	}
	// Before the first compaction, HashKV reports a compact revision of -1. Use 0 instead.
	return backup.Hash{Sum: r.GetHash(), Compacted: max(r.GetCompactRevision(), 0)}, err
}

// askHash asks the member for its HashKV at the backup's revision, so that the restored data can be verified later. It
// returns nil if no suitable hash is available. It returns an error if the member cannot read its data, or is gone.
func askHash(ctx context.Context, conn *grpc.ClientConn, head *backuppb.Head) (*backup.Hash, error) {
	switch hash, err := hashKV(ctx, conn, head.Revision); {
	case err == nil && hash.Compacted >= head.Compacted:
		return &hash, nil
	case err == nil:
		// The hash covers versions that the backup lacks. This happens if the store was compacted at exactly
		// head.Revision: as in etcd, HashKV then returns the hash from before the compaction.
	case isCompacted(err), dial.IsLearner(err), status.Code(err) == codes.Unimplemented:
	case status.Code(err) == codes.DeadlineExceeded: // A very large store must still be backed up.
	case rpcerr.IsRefusal(err): // So must an overloaded member.
	case errors.Is(err, rpctypes.ErrGRPCTimeout), errors.Is(err, rpctypes.ErrGRPCNoLeader): // The member has no quorum.
	case !rpcerr.ReportsDamage(err):
		return nil, fmt.Errorf("cannot get the hash of member %s: %w", head.Member, err)
	default:
		return nil, fmt.Errorf("member %s could not compute the hash of its data, so the data may be damaged; "+
			"check its log, and back up another member: %w", head.Member, err)
	}
	return nil, nil
}
