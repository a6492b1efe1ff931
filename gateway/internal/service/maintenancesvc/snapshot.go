package maintenancesvc

import (
	"errors"
	"io"
	"log/slog"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
)

// snapshotBytes is the memory that a snapshot needs. It borrows more while that makes it faster.
const snapshotBytes = 5 << 20

// SnapshotChunkBytes is the maximum number of snapshot bytes in one message. etcd's messages are half this size.
const SnapshotChunkBytes = 64 << 10

// Snapshot sends a backup in etcd's file format. As in etcd, the final checksum is sent in a separate message.
func (s *Server) Snapshot(_ *pb.SnapshotRequest, stream grpc.ServerStreamingServer[pb.SnapshotResponse]) error {
	by, err := s.IdentifyAdmin(stream.Context())
	if err != nil {
		return err
	}
	release, err := s.Reserve(stream.Context(), int(min(snapshotBytes, service.ChangesBytes+2*s.Store.Bytes())))
	if err != nil {
		return err
	}
	defer release()
	ctx, giveBack := s.Lend(stream.Context())
	defer giveBack()
	start := s.Clock.Now()
	out := &snapshotSender{stream: stream, version: service.StorageVersion, buf: make([]byte, 0, SnapshotChunkBytes)}
	err = s.Store.Snapshot(ctx, func(size int64) io.Writer {
		s.Log.Info("sending a snapshot to a client", "bytes", size)
		out.left = size
		out.mayContinue = s.NewCopyGuard(by, pb.Maintenance_Snapshot_FullMethodName, size)
		return out
	})
	if err == nil {
		err = out.flush()
	}
	if err == nil && out.left != 0 {
		err = errors.New("the number of bytes sent differs from the snapshot's size")
	}
	if err != nil {
		s.CopyFailed("snapshot", slog.Int64("bytes_left", out.left), err)
		return rpcerr.ToGRPC(err)
	}
	s.Log.Info("sent a snapshot to a client", "took", s.Clock.Since(start))
	return nil
}

// snapshotSender is an io.Writer that sends its input to the stream in chunks.
type snapshotSender struct {
	stream  grpc.ServerStreamingServer[pb.SnapshotResponse]
	version string
	buf     []byte
	// left is the number of bytes that are still to be sent.
	left int64
	// mayContinue fails once the transfer has taken too long, or the user is no longer an administrator.
	mayContinue func() error
}

// SnapshotChecksumBytes is the length of the checksum at the end of a snapshot.
const SnapshotChecksumBytes = 32

// Write implements io.Writer. It always copies p, because a send that has timed out might still be reading the data
// after Write returns.
func (s *snapshotSender) Write(p []byte) (int, error) {
	n := len(p)
	for len(p) > 0 {
		room := SnapshotChunkBytes - len(s.buf)
		if body := s.left - SnapshotChecksumBytes - int64(len(s.buf)); body > 0 {
			room = int(min(int64(room), body))
		}
		toCopy := min(room, len(p))
		s.buf, p = append(s.buf, p[:toCopy]...), p[toCopy:]
		if toCopy == room {
			if err := s.flush(); err != nil {
				return 0, err
			}
		}
	}
	return n, nil
}

// flush sends the buffered bytes.
func (s *snapshotSender) flush() error {
	if len(s.buf) == 0 {
		return nil
	}
	blob := s.buf
	s.buf = s.buf[:0] // The buffer can be reused, because a successful Send has copied blob.
	if err := s.mayContinue(); err != nil {
		return err
	}
	s.left -= int64(len(blob))
	// As in etcd, RemainingBytes does not include the checksum.
	return s.stream.Send(&pb.SnapshotResponse{
		RemainingBytes: uint64(max(s.left-SnapshotChecksumBytes, 0)), Blob: blob, Version: s.version,
	})
}
