package member

import (
	"context"
	"errors"

	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// ErrNoReports means that a member runs a version that does not answer AskReport.
var ErrNoReports = errors.New("member: the other member runs an older version that cannot report its status")

// AskReport fetches another member's health report, which that member builds with Config.Report.
func (m *Member) AskReport(ctx context.Context, id uint64) ([]byte, error) {
	if m.network.Peers() == nil {
		return nil, peer.ErrNotSent
	}
	reply, err := m.network.Peers().Call(ctx, id, peerapi.MethodReport, nil)
	if _, refused := errors.AsType[*peer.RemoteError](err); refused {
		return nil, ErrNoReports // serveReport never fails, so the error means that the peer does not know this RPC.
	}
	return reply, err
}

func (h handler) serveReport(ctx context.Context) []byte {
	if h.m.cfg.Report == nil {
		return nil
	}
	return h.m.cfg.Report(ctx)
}
