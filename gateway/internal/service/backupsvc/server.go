package backupsvc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/member"
)

const (
	// backupChunkBytes is the maximum number of file bytes in one message.
	backupChunkBytes = 128 << 10
	// maxAnnouncedFiles is the maximum number of files whose names and checksums are listed in one message. The
	// client must answer within call.maxBackupStall, and might first have to look up each file in the bucket.
	maxAnnouncedFiles = 50
	// maxAnnouncedBytes limits the total size of the files in one message, because the member and the client may have
	// to read them. The limit is checked only between files, so the total can exceed it.
	maxAnnouncedBytes = 64 << 20
)

// Store is the part of gateway.Store that this package uses.
type Store interface {
	Status() member.Status
	Members() []member.Info
	Bytes() int64
	Checkpoint(ctx context.Context) (*member.Checkpoint, error)
	WriteChanges(ctx context.Context, mark backup.Mark, allowGap bool, w io.Writer) error
	CheckMark(ctx context.Context, mark backup.Mark) error
}

// Server serves file-level backups of the state. Only administrators may use it.
type Server struct {
	*service.Base
	backuppb.UnsafeBackupServer
	Store Store
	// See gateway.Config for these settings.
	ProductVersion string

	NewCopyGuard service.CopyGuard
	// ChangeSets counts the Changes calls that have sent all their changes.
	ChangeSets prometheus.Counter
	// Rehearsal holds the times that "backup follow" has last reported, for gateway/operators/checkup.
	Rehearsal *prometheus.GaugeVec
}

type backupStream = grpc.BidiStreamingServer[backuppb.CreateRequest, backuppb.CreateResponse]

// Create takes a checkpoint, and sends the files that the client does not have yet.
func (s *Server) Create(stream backupStream) error {
	by, err := s.IdentifyAdmin(stream.Context())
	if err != nil {
		return err
	}
	start := s.Clock.Now()
	b := &backupSender{stream: stream, buf: make([]byte, backupChunkBytes)}
	err = s.backup(by, b)
	if err != nil {
		s.CopyFailed("backup", slog.Int64("bytes_sent", b.sent), err)
		return rpcerr.ToGRPC(err)
	}
	s.Log.Info("sent a backup to a client", slog.Int64("revision", b.Revision), slog.Int("files", len(b.Files)),
		slog.Int64("bytes", b.bytes()), slog.Int64("bytes_sent", b.sent), slog.Duration("took", s.Clock.Since(start)))
	return nil
}

func (s *Server) backup(by users.Caller, b *backupSender) (err error) {
	// Read the alarms first, so that the backup also records any alarm that is disarmed during the checkpoint.
	alarms := s.ActiveAlarms()
	if b.Checkpoint, err = s.Store.Checkpoint(b.stream.Context()); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.Close()) }()
	lag, err := json.Marshal(b.Lag)
	if err != nil {
		return err
	}
	err = b.stream.Send(&backuppb.CreateResponse{What: &backuppb.CreateResponse_Head{Head: &backuppb.Head{
		ClusterId: b.ClusterID, MemberId: b.MemberID, Member: b.Name, Version: s.ProductVersion,
		Revision: b.Revision, Compacted: b.Compacted, Routes: b.Routes, Alarms: alarms,
		Files: uint64(len(b.Files)), Bytes: uint64(b.bytes()), Time: b.Time.UnixMilli(), Unconfirmed: b.Unconfirmed, Lag: lag,
		Mark: &backuppb.Mark{Revision: b.Mark.Revision, Sum: b.Mark.Sum, Lineage: b.Mark.Lineage},
	}}})
	if err != nil {
		return err
	}
	b.mayContinue = s.NewCopyGuard(by, backuppb.Backup_Create_FullMethodName, b.bytes())
	return b.sendAll()
}

// backupSender sends a checkpoint.
type backupSender struct {
	*member.Checkpoint
	stream backupStream
	buf    []byte
	sent   int64
	// mayContinue returns an error if the backup has taken too long, or the user is no longer an administrator.
	mayContinue func() error
}

func (b *backupSender) bytes() (n int64) {
	for _, f := range b.Files {
		n += f.Size
	}
	return n
}

func (b *backupSender) sendAll() error {
	for files := b.Files; len(files) > 0; {
		announced, err := b.announce(files)
		if err != nil {
			return err
		}
		wanted, err := b.stream.Recv()
		if errors.Is(err, io.EOF) {
			return status.Error(codes.Canceled, "pebbledash: the client has closed the stream before the end of the backup")
		}
		if err != nil {
			return err
		}
		last := -1
		for _, w := range wanted.Wanted {
			if uint64(w) >= uint64(announced) || int(w) <= last {
				return status.Errorf(codes.InvalidArgument, "pebbledash: the client requested backup file %d, "+
					"which is out of range or out of order (file count: %d, previous index: %d)",
					w, announced, last)
			}
			last = int(w)
			if err := b.send(files[w]); err != nil {
				return err
			}
		}
		files = files[announced:]
	}
	return nil
}

// announce sends the names and checksums of the first few files. It returns the number of files announced.
func (b *backupSender) announce(files []member.CheckpointFile) (n int, err error) {
	var msg backuppb.Files
	for read := int64(0); n < len(files) && n < maxAnnouncedFiles && read < maxAnnouncedBytes; n++ {
		f := files[n]
		sum, _, err := b.Sum(b.stream.Context(), f)
		if err != nil {
			return 0, err
		}
		read += f.Size
		msg.Files = append(msg.Files, &backuppb.File{Name: f.Name, Size: uint64(f.Size), Sha256: sum[:]})
	}
	return n, b.stream.Send(&backuppb.CreateResponse{What: &backuppb.CreateResponse_Files{Files: &msg}})
}

// send sends a file's content.
func (b *backupSender) send(f member.CheckpointFile) (err error) {
	file, err := b.Open(f)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	for left := f.Size; left > 0; {
		if err := b.mayContinue(); err != nil {
			return err
		}
		n, err := io.ReadFull(file, b.buf[:min(left, backupChunkBytes)])
		if err != nil {
			return fmt.Errorf("cannot read the remaining %d bytes of file %s: %w", left, f.Name, err)
		}
		// Send copies the chunk, so b.buf can be reused.
		if err := b.stream.Send(&backuppb.CreateResponse{What: &backuppb.CreateResponse_Chunk{Chunk: b.buf[:n]}}); err != nil {
			return err
		}
		left -= int64(n)
		b.sent += int64(n)
	}
	return nil
}
