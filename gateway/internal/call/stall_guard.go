package call

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
)

// maxBackupStall replaces stall.DefaultBudget for backups. The backup client reads nothing while it waits for its
// bucket. The value equals the timeout of one S3 request (storage/backup/s3).
const maxBackupStall = 5 * time.Minute

// stallBudgets maps methods to their time budgets. These methods pin an old state of the store while they send an
// answer.
var stallBudgets = map[string]time.Duration{
	pb.KV_RangeStream_FullMethodName:          stall.DefaultBudget,
	pb.Maintenance_Snapshot_FullMethodName:    stall.DefaultBudget,
	backuppb.Backup_Create_FullMethodName:     maxBackupStall,
	backuppb.Backup_Changes_FullMethodName:    maxBackupStall,
	historypb.History_Versions_FullMethodName: stall.DefaultBudget,
}

// guardKey is the key under which the context of a RangeStream call carries its *stall.Guard.
type guardKey struct{}

// GuardOf returns the guard of a RangeStream call, or nil.
func GuardOf(ctx context.Context) *stall.Guard {
	guard, _ := ctx.Value(guardKey{}).(*stall.Guard)
	return guard
}

// guardStream limits how long a stream waits for its client, if its method has a time budget.
func (in *Interceptor) guardStream(method string, stream grpc.ServerStream) grpc.ServerStream {
	budget, ok := stallBudgets[method]
	if !ok {
		return stream
	}
	limits := stall.Limits{Method: method, Budget: budget}
	if method == pb.KV_RangeStream_FullMethodName {
		limits.IsMemoryWanted = in.cfg.Claims.budget.HasSmallWaiters
	}
	return &stall.Stream{ServerStream: stream, Guard: in.cfg.Stalls.NewGuard(limits)}
}
