package historycmd

import (
	"context"

	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
)

// dialLongest connects to the first endpoint whose history reaches back to hr.from, or else to the one with the longest
// history. Members that have joined a promoted mirror, for example, lack its past.
func (hr *historyReader) dialLongest(cfg dial.Config) (*grpc.ClientConn, error) {
	open := func(endpoints ...string) (*grpc.ClientConn, error) {
		cfg := cfg
		cfg.Endpoints = endpoints
		return dial.First(hr.ctx, cfg, func(ctx context.Context, conn *grpc.ClientConn) error {
			return dial.CheckNotCorrupt(ctx, cfg, conn)
		})
	}
	best, err := open(cfg.Endpoints...)
	// A serializable read from another member might be more stale.
	if err != nil || len(cfg.Endpoints) == 1 || hr.serializable {
		return best, err
	}
	head := hr.askExtent(cfg, best)
	for _, endpoint := range cfg.Endpoints[1:] {
		if head == nil || head.From >= head.Since {
			break
		}
		conn, err := open(endpoint)
		if err != nil {
			continue
		}
		if other := hr.askExtent(cfg, conn); other != nil && other.ClusterId == head.ClusterId && other.Since < head.Since {
			best, conn = conn, best
			head = other
		}
		_ = conn.Close()
	}
	return best, nil
}

// askExtent returns how far back a member's history reaches. It returns nil after an error, which the real read reports.
func (hr *historyReader) askExtent(cfg dial.Config, conn *grpc.ClientConn) *historypb.Head {
	ctx, cancel := context.WithTimeout(hr.ctx, cfg.DialTimeout)
	defer cancel()
	stream, err := historypb.NewHistoryClient(conn).Versions(ctx, &historypb.VersionsRequest{Key: []byte("/"), From: hr.from, Serializable: true, Limit: 1})
	if err != nil {
		return nil
	}
	first, _ := stream.Recv()
	if first.GetHead() != nil {
		historyclient.IncludeGaps(first.Head)
	}
	return first.GetHead()
}
