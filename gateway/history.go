package gateway

import (
	"context"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/service/historysvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/searchsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/turn"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
	"github.com/pebbledash/pebbledash/storage/member"
)

// History reads the versions of keys for HTTP handlers. It calls begin() once, and then emit() for each version that
// the user may read. An error from emit() is returned unchanged.
//
// History reads only this member's data, which may be stale.
func (s *Server) History(ctx context.Context, by Caller, r *member.VersionsRequest, begin func(*historypb.Head) error, emit func(*historypb.Version) error) error {
	req := *r
	req.Serializable = true
	req.Visible = by.Visible
	if r.Visible != nil { // Apply r.Visible in addition to the caller's permissions.
		req.Visible = func(key []byte) (bool, error) {
			if ok, err := r.Visible(key); !ok || err != nil {
				return false, err
			}
			return by.Visible(key)
		}
	}
	if !by.MayRead(req.Key, req.End) {
		return rpctypes.ErrGRPCPermissionDenied
	}
	return s.history.ReadVersions(ctx, by, &req, func(h *historypb.Head) error {
		if s.Users.PredatesUsers(by) {
			// The cluster got its first users or roles during this request, so the permission check above is out of
			// date.
			return rpctypes.ErrGRPCPermissionDenied
		}
		return begin(h)
	}, emit)
}

// AcquireHistorySlot waits for a slot to read the history. It fails if this member has a CORRUPT alarm. The caller must
// call done after the read.
func (s *Server) AcquireHistorySlot(ctx context.Context) (done func(), err error) {
	return s.history.AcquireSlot(ctx)
}

const (
	// An HTTP request that reads values claims valueClaimBytes, which covers ordinary objects of the largest size. With objects
	// at the limit of objects.DecodeLimited, it can take up to valueTurnBytes.
	valueClaimBytes = 32 << 20
	valueTurnBytes  = 128 << 20
	maxValueTurns   = 4
	// maxUnsentValueBytes bounds the answers to such requests that wait for their readers.
	maxUnsentValueBytes = 32 << 20
)

// NewValueQueue returns a queue for the HTTP requests that read values. The operators' API and the console must share one.
func (s *Server) NewValueQueue() *turn.Queue {
	return turn.NewQueue(turn.Config{
		Turns:   min(max(s.memory.TotalBytes()/valueTurnBytes, 1), maxValueTurns),
		Reserve: s.Reserve, ClaimBytes: valueClaimBytes, MaxUnsentBytes: maxUnsentValueBytes, Stopping: s.Stopping,
		ReadIndex: s.store.ReadIndex, Registerer: s.cfg.Registerer, Name: "values",
	})
}

// SearchQueue returns the queue of all searches. A search can take seconds, and must not delay the other reads of values.
func (s *Server) SearchQueue() *turn.Queue { return s.search.Turns }

// Purger is the part of *member.Member that the Purge service uses.
type Purger = historysvc.Purger

// HeadOf converts h to its protobuf message, without the IDs of the cluster and the member.
func HeadOf(h *member.VersionsHead) *historypb.Head { return historysvc.HeadOf(h) }

// VersionOf converts v to its protobuf message. The result shares the key and the value with v.
func VersionOf(v *member.PastVersion) *historypb.Version { return historysvc.VersionOf(v) }

// Find searches the keys that an authenticated caller may read. Its errors are gRPC statuses.
func (s *Server) Find(ctx context.Context, by Caller, r *searchpb.FindRequest) (*searchpb.FindResponse, error) {
	return s.search.FindAs(ctx, by, r)
}

// Search calls Config.Search. If this member's data might be corrupt, Search returns an error instead.
func (s *Server) Search(ctx context.Context, r *searchpb.FindRequest, visible func(key []byte) (bool, error)) (*searchpb.FindResponse, error) {
	return s.search.Run(ctx, r, visible)
}

// SearchFunc searches the keys that the given filter accepts.
type SearchFunc = searchsvc.SearchFunc
