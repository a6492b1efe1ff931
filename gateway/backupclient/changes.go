package backupclient

import (
	"bytes"
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// errNoChangesRPC means that the server lacks the Changes RPC. The error's code is Unavailable, so that dial.First tries
// the next endpoint.
var errNoChangesRPC = status.Error(codes.Unavailable, "the server does not support \"backup follow\", and is probably etcd")

// isDiverged reports whether err means that the backed-up revisions are not part of the cluster's past. This happens,
// for example, after the cluster is restored.
func isDiverged(err error) bool { return status.Code(err) == codes.Aborted }

// isCompacted reports whether err means that some of the requested changes have been compacted.
func isCompacted(err error) bool { return status.Code(err) == codes.OutOfRange }

func markProto(m backup.Mark) *backuppb.Mark {
	return &backuppb.Mark{Revision: m.Revision, Sum: m.Sum, Lineage: m.Lineage}
}

// startChanges starts the Changes RPC. It returns the stream, and the first message received from it.
func startChanges(ctx context.Context, client backuppb.BackupClient, r *backuppb.ChangesRequest) (backuppb.Backup_ChangesClient, *backuppb.ChangesResponse, error) {
	stream, err := client.Changes(ctx, r)
	if err != nil {
		return nil, nil, err
	}
	first, err := stream.Recv()
	if status.Code(err) == codes.Unimplemented {
		err = errNoChangesRPC
	}
	return stream, first, err
}

// checkMark asks a member to confirm that the backed-up revision m is part of the cluster's past. The check fails if,
// for example, the cluster has since been restored to an earlier revision.
func checkMark(ctx context.Context, client backuppb.BackupClient, m backup.Mark) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	_, _, err := startChanges(ctx, client, &backuppb.ChangesRequest{After: markProto(m), CheckOnly: true})
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// changeStream reads a change set from a member. It returns io.EOF only if the RPC has succeeded.
type changeStream struct {
	source *backuppb.Head
	head   backup.ChangesHead
	// progress, if not nil, is called with the number of bytes received so far.
	progress func(int64)
	close    context.CancelFunc

	stream   backuppb.Backup_ChangesClient
	unread   []byte
	received int64
	// hasFailed is set if the member has ended the stream with an error, or has stalled.
	hasFailed bool
}

// openChanges requests the changes that follow the given mark. It returns once it has received their header, a
// [backup.ChangesHead].
func openChanges(ctx context.Context, client backuppb.BackupClient, after backup.Mark, allowGap bool, rehearsal *backuppb.Rehearsal) (_ *changeStream, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer func() {
		if err != nil {
			cancel()
		}
	}()
	stream, first, err := startChanges(ctx, client, &backuppb.ChangesRequest{After: markProto(after), AllowGap: allowGap, Rehearsal: rehearsal})
	if err != nil {
		return nil, err
	}
	c := &changeStream{source: first.Source, close: cancel, stream: stream}
	if err := c.receive(); err != nil {
		return nil, err
	}
	// The change set begins with a short header, so the stream's first chunk contains the whole header.
	if c.head, err = backup.ReadChangesHead(bytes.NewReader(c.unread)); err != nil {
		return nil, err
	}
	if c.source == nil || c.head.After != after {
		return nil, errors.New("the server sent changes that do not start at the requested revision")
	}
	return c, nil
}

func (c *changeStream) receive() error {
	msg, err := recvWithTimeout(c.stream.Recv, c.close)
	c.unread = msg.GetChunk()
	c.hasFailed = err != nil && !errors.Is(err, io.EOF)
	c.received += int64(len(c.unread))
	if c.progress != nil {
		c.progress(c.received)
	}
	return err
}

func (c *changeStream) Read(p []byte) (int, error) {
	for len(c.unread) == 0 {
		if err := c.receive(); err != nil {
			return 0, err
		}
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

// Behind returns how far the cluster is behind its source, if it is a mirror or the destination of a migration. m is one of its
// backups. The result is 0 if the cluster does not continue m.
func Behind(ctx context.Context, cfg dial.Config, m *backup.Manifest) (behind time.Duration, err error) {
	conn, err := dial.First(ctx, cfg, func(ctx context.Context, conn *grpc.ClientConn) error {
		ctx, cancel := context.WithTimeout(ctx, beginTimeout)
		defer cancel()
		changes, err := openChanges(ctx, backuppb.NewBackupClient(conn), m.Mark, true, nil)
		if err == nil {
			behind = changes.head.Lag.Behind
			changes.close()
		}
		if isDiverged(err) || errors.Is(err, errNoChangesRPC) {
			return nil
		}
		return err
	})
	if err != nil {
		return 0, err
	}
	return behind, conn.Close()
}
