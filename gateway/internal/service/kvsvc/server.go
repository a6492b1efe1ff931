package kvsvc

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/call"
	"github.com/pebbledash/pebbledash/gateway/internal/groupquota"
	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/service/migrationsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/watchsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Store is the part of gateway.Store that this package uses.
type Store interface {
	migrationsvc.RecordReader

	Do(ctx context.Context, op evaluate.Op, checked evaluate.TableVersion) (evaluate.Result, error)
	NewWriteBatch() member.WriteBatch
	ObserveWrite(p *group.Proposal)
	ObserveAbandonedWrite()

	CanReadLocally() bool
	Read(ctx context.Context, op evaluate.Op, serializable bool, checked evaluate.TableVersion) (evaluate.Result, error)
	RangeStream(ctx context.Context, r *evaluate.Range, serializable bool, checked evaluate.TableVersion,
		w *evaluate.Walk) (evaluate.Result, error)
	ReadIndex(ctx context.Context) (revision int64, err error)
	Leader() uint64

	LeaseRenewBatch(ctx context.Context, ids []int64) (ttls []int64, err error)
	LeaseTimeToLive(ctx context.Context, id int64, keys bool) (member.LeaseInfo, error)
	Leases(ctx context.Context) ([]int64, error)

	Compacted() int64
	CompactWait(ctx context.Context, rev int64) error
	Bytes() int64
}

// Config configures the KV and Lease services.
type Config struct {
	// Interceptor admits and measures the calls that do not pass its own interceptors.
	Interceptor *call.Interceptor
	Claims      *call.Claims
	Memory      *memory.Budget
	Codec       *grpccodec.Codec
	Stalls      *stall.Monitor
	Resources   *watchsvc.ResourceWatches
	GroupQuotas *groupquota.Limiter

	// See gateway.Config for these settings.
	Admission        *admission.Limiter
	MaxRequestBytes  int
	MaxTxnOps        int
	StreamChunkBytes int
	RequestTimeout   time.Duration
	ElectionTimeout  time.Duration
	QuotaBytes       int64
	PlaneQuotas      PlaneQuotas
	Routes           *route.Table
}

// Server serves etcd's KV service.
type Server struct {
	*service.Base
	pb.UnsafeKVServer
	cfg    Config
	store  Store
	writer *writer
	// reader answers single-key reads in batches.
	reader *batchReader
}

// New returns a Server.
func New(base *service.Base, store Store, cfg Config) *Server {
	return &Server{
		Base: base, cfg: cfg, store: store, writer: &writer{Base: base, cfg: cfg, store: store},
		reader: &batchReader{work: make(chan *readBatch), stopping: base.Stopping},
	}
}

// Put writes one key. [Server.ServeBatch] serves an ordinary put or transaction instead.
func (s *Server) Put(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	return typed[*pb.PutResponse](s.writer.write(ctx, r))
}

// DeleteRange deletes keys, all at one revision. If there is nothing to delete, the revision does not
// change.
func (s *Server) DeleteRange(ctx context.Context, r *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error) {
	return typed[*pb.DeleteRangeResponse](s.writer.write(ctx, r))
}

func typed[R any](resp any, err error) (R, error) {
	r, _ := resp.(R)
	return r, err
}
