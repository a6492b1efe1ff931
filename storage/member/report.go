package member

import (
	"context"

	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// AskReport fetches another member's health report, which that member builds with Config.Report.
func (m *Member) AskReport(ctx context.Context, id uint64) ([]byte, error) {
	if m.network.Peers() == nil {
		return nil, peer.ErrNotSent
	}
	return m.network.Peers().Call(ctx, id, peerapi.MethodReport, nil)
}

func (h handler) serveReport(ctx context.Context) []byte {
	if h.m.cfg.Report == nil {
		return nil
	}
	return h.m.cfg.Report(ctx)
}
