package gateway

import (
	"log/slog"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/transport"
)

// While a list or a backup is sent, the store keeps its old state, including data that is deleted
// meanwhile. So the server waits only a limited time for a client that does not read.

const (
	// maxStall is the total time that such a call may wait for its client. Each message that the client
	// takes adds stallCredit back, up to maxStall. So a slow client finishes, and a stalled one does not.
	maxStall    = time.Minute
	stallCredit = 10 * time.Second
)

// holdsStore has the methods whose calls pin a state of the store.
var holdsStore = map[string]bool{
	pb.KV_RangeStream_FullMethodName:          true,
	pb.Maintenance_Snapshot_FullMethodName:    true,
	backuppb.Backup_Create_FullMethodName:     true,
	backuppb.Backup_Changes_FullMethodName:    true,
	historypb.History_Versions_FullMethodName: true,
}

var errStalled = status.Error(codes.DeadlineExceeded, "pebbledash: the client has stopped reading or sending")

// stallGuard ends a call whose client keeps it waiting. It belongs to the handler's goroutine.
type stallGuard struct {
	server *Server
	method string
	// left is how much longer the call may wait.
	left time.Duration
	// stopping ends the wait too. It is nil for a call that a stopping server finishes.
	stopping <-chan struct{}
}

func (s *Server) stallGuard(method string) stallGuard {
	return stallGuard{server: s, method: method, left: maxStall}
}

// guardedStream is a stream with a stallGuard.
type guardedStream struct {
	grpc.ServerStream
	stallGuard
}

func (s *Server) guardStream(method string, stream grpc.ServerStream) grpc.ServerStream {
	if !holdsStore[method] {
		return stream
	}
	return &guardedStream{stream, s.stallGuard(method)}
}

// SendMsg implements grpc.ServerStream.
func (s *guardedStream) SendMsg(m any) error {
	if r, ok := s.ServerStream.(transport.Readier); ok && r.Ready() {
		s.left = afterMessage(s.left, 0)
		return s.ServerStream.SendMsg(m)
	}
	return s.wait(func() error { return s.ServerStream.SendMsg(m) })
}

// RecvMsg implements grpc.ServerStream.
func (s *guardedStream) RecvMsg(m any) error {
	return s.wait(func() error { return s.ServerStream.RecvMsg(m) })
}

// wait runs do, which waits for the client. If that takes too long, wait returns without it. do then ends
// when the handler returns, because gRPC ends the call.
func (p *stallGuard) wait(do func() error) error {
	done := make(chan error, 1)
	start := p.server.clock.Now()
	timer := p.server.clock.NewTimer(p.left)
	defer timer.Stop()
	go func() { done <- do() }()
	select {
	case err := <-done:
		p.left = afterMessage(p.left, p.server.clock.Since(start))
		return err
	case <-timer.C():
		p.server.countStall(p.method)
		return errStalled
	case <-p.stopping:
		return rpctypes.ErrGRPCStopped
	}
}

// afterMessage returns the time that is left after a client has taken a message.
func afterMessage(left, waited time.Duration) time.Duration {
	return min(maxStall, left-waited+stallCredit)
}

// changedNothing reports whether an answer belongs to a call that has only read. For a client that is
// behind, the transport repeats such a call instead of keeping its answer.
func changedNothing(answer any) bool {
	switch a := answer.(type) {
	case *pb.RangeResponse, *heldAnswer:
		return true
	case *pb.TxnResponse:
		for _, op := range a.Responses {
			if nested := op.GetResponseTxn(); op.GetResponseRange() == nil && (nested == nil || !changedNothing(nested)) {
				return false
			}
		}
		return true
	}
	return false
}

func (s *Server) countStall(method string) {
	s.metrics.stalledStreams.Inc()
	if skipped, ok := s.stalledCalls.Allow(s.clock.Now()); ok {
		s.log.Warn("ended a call whose client does not read or send",
			slog.String("method", method), slog.Int("suppressed", skipped))
	}
}
