package call

import (
	"context"
	"log/slog"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/electionpb"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/lockpb"
)

// loggedKeyBytes is the length to which a key is truncated in a log line.
const loggedKeyBytes = 256

// logSlow logs a slow call, subject to a rate limit.
func (in *Interceptor) logSlow(method string, req any, took time.Duration, err error) {
	if method == lockpb.Lock_Lock_FullMethodName || method == electionpb.Election_Campaign_FullMethodName {
		return // These calls are slow by design: they wait for other clients.
	}
	// Logging every call would make an overloaded server even slower.
	suppressed, ok := in.slowLogThrottle.Allow(in.base.Clock.Now())
	if !ok {
		return
	}
	attrs := []slog.Attr{
		slog.String("method", method),
		slog.Duration("took", took),
		slog.String("code", rpcerr.CodeOf(err).String()),
		slog.Int("suppressed", suppressed),
	}
	in.base.Log.LogAttrs(context.Background(), slog.LevelWarn, "slow request", append(attrs, requestLogAttrs(req)...)...)
}

// requestLogAttrs returns the log attributes of a request. They include its keys, but never its values.
func requestLogAttrs(req any) []slog.Attr {
	key := func(k []byte) slog.Attr { return slog.String("key", string(k[:min(len(k), loggedKeyBytes)])) }
	end := func(e []byte) slog.Attr { return slog.String("range_end", string(e[:min(len(e), loggedKeyBytes)])) }
	switch r := req.(type) {
	case *pb.RangeRequest:
		return []slog.Attr{
			key(r.Key), end(r.RangeEnd),
			slog.Int64("limit", r.Limit), slog.Int64("revision", r.Revision), slog.Bool("count_only", r.CountOnly),
		}
	case *pb.PutRequest:
		return []slog.Attr{key(r.Key), slog.Int("value_bytes", len(r.Value))}
	case *pb.DeleteRangeRequest:
		return []slog.Attr{key(r.Key), end(r.RangeEnd)}
	case *pb.TxnRequest:
		attrs := []slog.Attr{
			slog.Int("compares", len(r.Compare)), slog.Int("success_ops", len(r.Success)), slog.Int("failure_ops", len(r.Failure)),
		}
		if len(r.Compare) > 0 {
			attrs = append(attrs, key(r.Compare[0].GetKey()))
		}
		return attrs
	case *pb.CompactionRequest:
		return []slog.Attr{slog.Int64("revision", r.Revision), slog.Bool("physical", r.Physical)}
	default:
		return nil
	}
}
