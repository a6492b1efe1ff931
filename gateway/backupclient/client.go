package backupclient

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/member"
)

// Progress is what has come so far.
type Progress struct {
	// Bytes of Total have come, or were there; New of them have come.
	Bytes, Total, New int64
	// Files and NewFiles are the same of files.
	Files, NewFiles int
}

// Run adds a backup to a repository, and tells progress of each step. Who names always the
// same endpoint first adds least: members have different files.
func Run(ctx context.Context, cfg dial.Config, to *backup.Creation, progress func(Progress), now func() time.Time) (*backup.Manifest, Progress, error) {
	conn, stream, err := connect(ctx, cfg)
	if err != nil {
		return nil, Progress{}, err
	}
	defer func() { _ = conn.Close() }()
	r := receiver{stream: stream, to: to, progress: progress}
	m, err := r.run(ctx)
	if err != nil {
		return nil, r.Progress, err
	}
	return m, r.Progress, to.Finish(m, now())
}

// opened is a stream of which the head has come.
type opened struct {
	backuppb.Backup_CreateClient
	head *backuppb.Head
}

// connect finds a member that gives a backup.
func connect(ctx context.Context, cfg dial.Config) (conn *grpc.ClientConn, o *opened, err error) {
	conn, err = dial.First(ctx, cfg, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		o, err = open(ctx, conn)
		if status.Code(err) == codes.Unimplemented {
			err = fmt.Errorf("this is no Pebbledash that gives backups of this kind; \"etcdctl snapshot save\" takes one of etcd and of Pebbledash: %w", err)
		}
		return err
	})
	return conn, o, err
}

// open begins a backup. Its head may take a while, until everything is flushed.
func open(ctx context.Context, conn *grpc.ClientConn) (*opened, error) {
	stream, err := backuppb.NewBackupClient(conn).Create(ctx)
	if err != nil {
		return nil, err
	}
	msg, err := stream.Recv()
	if err != nil {
		return nil, err
	}
	if msg.GetHead() == nil {
		return nil, errors.New("the server does not say what the backup is of")
	}
	return &opened{stream, msg.GetHead()}, nil
}

// receiver takes one backup.
type receiver struct {
	Progress
	stream   *opened
	to       *backup.Creation
	progress func(Progress)
}

func (r *receiver) run(ctx context.Context) (*backup.Manifest, error) {
	head := r.stream.head
	r.Total = int64(head.Bytes)
	for left := head.Files; left > 0; {
		msg, err := r.recv()
		if err != nil {
			return nil, err
		}
		files := msg.GetFiles().GetFiles()
		if len(files) == 0 || uint64(len(files)) > left {
			return nil, fmt.Errorf("the server tells of %d files where %d are left", len(files), left)
		}
		left -= uint64(len(files))
		if err := r.take(ctx, files); err != nil {
			return nil, err
		}
	}
	// The server has seen its end, too.
	if _, err := r.stream.Recv(); !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("the server does not end the backup: %w", err)
	}
	return &backup.Manifest{
		ClusterID: member.FormatID(head.ClusterId), MemberID: member.FormatID(head.MemberId),
		Member: head.Member, Version: head.Version,
		Revision: head.Revision, Compacted: head.Compacted, Routes: head.Routes,
		Alarms: head.Alarms,
	}, nil
}

func (r *receiver) recv() (*backuppb.CreateResponse, error) {
	msg, err := r.stream.Recv()
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return nil, fmt.Errorf("the backup has broken off: %w", err)
	}
	return msg, nil
}

// take takes those of the files that are not there.
func (r *receiver) take(ctx context.Context, told []*backuppb.File) error {
	var wanted backuppb.CreateRequest
	files := make([]backup.File, len(told))
	for i, f := range told {
		if len(f.Sha256) != sha256.Size {
			return fmt.Errorf("the server tells of file %q with a checksum of %d bytes", f.Name, len(f.Sha256))
		}
		files[i] = backup.File{Name: f.Name, Size: int64(f.Size), SHA: backup.Sum(f.Sha256)}
		has, err := r.to.Has(files[i])
		if err != nil {
			return err
		}
		r.Files++
		if has {
			r.Bytes += files[i].Size
			continue
		}
		wanted.Wanted = append(wanted.Wanted, uint32(i))
	}
	r.progress(r.Progress)
	if err := r.stream.Send(&wanted); err != nil {
		if _, why := r.recv(); why != nil {
			return why
		}
		return err
	}
	for _, i := range wanted.Wanted {
		if err := r.receive(ctx, files[i]); err != nil {
			return err
		}
		r.NewFiles++
	}
	return nil
}

// receive takes the content of a file.
func (r *receiver) receive(ctx context.Context, f backup.File) error {
	w, err := r.to.Write(f)
	if err != nil {
		return err
	}
	for left := f.Size; left > 0; {
		msg, err := r.recv()
		if err == nil {
			chunk := msg.GetChunk()
			if len(chunk) == 0 || int64(len(chunk)) > left {
				err = fmt.Errorf("the server sends %d bytes of file %s where %d are left", len(chunk), f.Name, left)
			} else if _, err = w.Write(chunk); err == nil {
				left -= int64(len(chunk))
				r.Bytes += int64(len(chunk))
				r.New += int64(len(chunk))
				r.progress(r.Progress)
				err = ctx.Err()
			}
		}
		if err != nil {
			w.Drop()
			return err
		}
	}
	return w.Finish()
}
