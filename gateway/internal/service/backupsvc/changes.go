package backupsvc

import (
	"bytes"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/storage/backup"
)

type changesStream = grpc.ServerStreamingServer[backuppb.ChangesResponse]

// Changes streams the changes that were made after the position r.After.
func (s *Server) Changes(r *backuppb.ChangesRequest, stream changesStream) error {
	ctx := stream.Context()
	by, err := s.IdentifyAdmin(ctx)
	if err != nil {
		return err
	}
	if s.IsSelfCorrupt() {
		return ErrCorruptSource
	}
	after := backup.Mark{Revision: r.After.GetRevision(), Sum: r.After.GetSum(), Lineage: r.After.GetLineage()}
	if r.CheckOnly {
		return rpcerr.ToGRPC(s.Store.CheckMark(ctx, after))
	}
	release, err := s.Reserve(ctx, service.ChangesBytes)
	if err != nil {
		return err
	}
	defer release()
	if err := stream.Send(&backuppb.ChangesResponse{Source: s.source()}); err != nil {
		return err
	}
	out := changesSender{stream, s.NewCopyGuard(by, backuppb.Backup_Changes_FullMethodName, s.Store.Bytes())}
	if err := s.Store.WriteChanges(ctx, after, r.AllowGap, out); err != nil {
		return rpcerr.ToGRPC(err)
	}
	s.ChangeSets.Inc()
	if r.Rehearsal != nil {
		s.Rehearsal.WithLabelValues("last").Set(float64(r.Rehearsal.Last))
		s.Rehearsal.WithLabelValues("deadline").Set(float64(r.Rehearsal.Deadline))
	}
	return nil
}

// source returns this member's IDs, name, product version and active alarms, to be sent to a backup client.
func (s *Server) source() *backuppb.Head {
	self := s.Store.Status()
	head := &backuppb.Head{ClusterId: self.ClusterID, MemberId: self.MemberID, Version: s.ProductVersion, Alarms: s.ActiveAlarms()}
	for _, m := range s.Store.Members() {
		if m.ID == self.MemberID {
			head.Member = m.Name
		}
	}
	return head
}

// changesSender is an io.Writer that sends its input to the stream in chunks.
type changesSender struct {
	stream      changesStream
	mayContinue func() error
}

func (c changesSender) Write(p []byte) (int, error) {
	for chunk := range slices.Chunk(p, backupChunkBytes) {
		if err := c.mayContinue(); err != nil {
			return 0, err
		}
		// Copy the chunk, because it may point into Pebble's memory and is valid only during this call. If Send times
		// out, a background goroutine may go on reading the message after we return.
		if err := c.stream.Send(&backuppb.ChangesResponse{Chunk: bytes.Clone(chunk)}); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// ErrCorruptSource has the code Unavailable, so that "backup follow" tries another member.
var ErrCorruptSource = status.Error(codes.Unavailable, "pebbledash: this member's data may be corrupt (alarm CORRUPT)")
