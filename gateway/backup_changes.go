package gateway

import (
	"bytes"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/storage/backup"
)

type changesStream = grpc.ServerStreamingServer[backuppb.ChangesResponse]

// Changes streams the changes that were made after the position r.After.
func (s *backupServer) Changes(r *backuppb.ChangesRequest, stream changesStream) error {
	ctx := stream.Context()
	by, err := s.identifyAdmin(ctx)
	if err != nil {
		return err
	}
	if s.isSelfCorrupt() {
		return errCorruptSource
	}
	after := backup.Mark{Revision: r.After.GetRevision(), Sum: r.After.GetSum(), Lineage: r.After.GetLineage()}
	if r.CheckOnly {
		return toGRPC(s.store.CheckMark(ctx, after))
	}
	release, err := s.reserve(ctx, changesBytes)
	if err != nil {
		return err
	}
	defer release()
	if err := stream.Send(&backuppb.ChangesResponse{Source: s.source()}); err != nil {
		return err
	}
	out := changesSender{stream, s.stalls.newCopyGuard(by, backuppb.Backup_Changes_FullMethodName, s.store.Bytes())}
	if err := s.store.WriteChanges(ctx, after, r.AllowGap, out); err != nil {
		return toGRPC(err)
	}
	s.changeSets.Inc()
	if r.Rehearsal != nil {
		s.rehearsal.WithLabelValues("last").Set(float64(r.Rehearsal.Last))
		s.rehearsal.WithLabelValues("deadline").Set(float64(r.Rehearsal.Deadline))
	}
	return nil
}

// source returns this member's IDs, name, product version and active alarms, to be sent to a backup client.
func (s *backupServer) source() *backuppb.Head {
	self := s.store.Status()
	head := &backuppb.Head{ClusterId: self.ClusterID, MemberId: self.MemberID, Version: s.cfg.ProductVersion, Alarms: s.activeAlarms()}
	for _, m := range s.store.Members() {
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

// errCorruptSource has the code Unavailable, so that "backup follow" tries another member.
var errCorruptSource = status.Error(codes.Unavailable, "pebbledash: this member's data may be corrupt (alarm CORRUPT)")
