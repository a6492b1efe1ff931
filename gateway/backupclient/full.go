package backupclient

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// beginFull asks the member for a checkpoint, and waits while the member flushes its memtables.
func (c *creator) beginFull(ctx context.Context, conn *grpc.ClientConn) error {
	client := backuppb.NewBackupClient(conn)
	stream, err := client.Create(ctx)
	if err != nil {
		return err
	}
	msg, err := stream.Recv()
	if err != nil {
		return err
	}
	head := msg.GetHead()
	if head == nil {
		return errors.New("the server's first message has no backup header")
	}
	m := manifestOf(head)
	if len(head.Lag) > 0 {
		if err := json.Unmarshal(head.Lag, &m.Lag); err != nil {
			return fmt.Errorf("the server's backup header is malformed: %w", err)
		}
	}
	if hasCorruptAlarm(m) && !c.allowCorrupt {
		c.corruptEndpoints = append(c.corruptEndpoints, conn.Target())
		return errCorruptAlarm
	}
	mark := head.Mark
	if mark == nil {
		return errors.New("the member runs a release before v0.4.0: back it up with its own program, or upgrade it")
	}
	m.Unconfirmed = head.Unconfirmed
	m.Mark = backup.Mark{Revision: mark.Revision, Sum: mark.Sum, Lineage: mark.Lineage}
	m.MemberTime = time.UnixMilli(head.Time).UTC()
	if m.Line, err = c.chooseLine(ctx, client, m); err != nil {
		return err
	}
	// Request the member's HashKV now, because the backup's revision may be compacted by the end of the transfer.
	var hashing errgroup.Group
	hashing.Go(func() (err error) {
		m.Hash, err = askHash(ctx, conn, head)
		return err
	})
	c.manifest = m
	c.transfer = func(ctx context.Context) error {
		r := receiver{stream: stream, cancel: c.cancel, to: c.to, report: c.Progress, progress: Progress{Total: int64(head.Bytes)}}
		if err := r.run(ctx, head.Files); err != nil {
			return err
		}
		err := hashing.Wait()
		return cmp.Or(ctx.Err(), err)
	}
	return nil
}

// receiver receives the files of a checkpoint.
type receiver struct {
	stream   backuppb.Backup_CreateClient
	cancel   context.CancelFunc
	to       *backup.Creation
	progress Progress
	report   func(Progress)

	// chunk is the unread part of the last message.
	chunk []byte
	// left is the number of unread bytes in the current file, including those in receiver.chunk.
	left int64
	// checkTime is the time spent on reading back stored files, minus checkCredit for each batch of files.
	checkTime time.Duration
}

// The member waits while a receiver reads back stored files, and ends a call that has kept it waiting too long
// (gateway/internal/call/stall_guard.go). So a receiver whose checkTime exceeds maxCheckTime fetches the files instead.
const (
	maxCheckTime = 2 * time.Minute
	checkCredit  = 10 * time.Second
)

func (r *receiver) tryReuse(ctx context.Context, f backup.File) (bool, error) {
	if r.checkTime > maxCheckTime {
		return false, nil
	}
	began := clock.Real{}.Now()
	defer func() { r.checkTime += clock.Real{}.Since(began) }()
	return r.to.TryReuse(ctx, f)
}

func (r *receiver) run(ctx context.Context, total uint64) error {
	for remaining := total; remaining > 0; {
		msg, err := r.recv()
		if err != nil {
			return err
		}
		files := msg.GetFiles().GetFiles()
		if len(files) == 0 || uint64(len(files)) > remaining {
			return fmt.Errorf("the server announced a batch of %d files, want 1 to %d", len(files), remaining)
		}
		remaining -= uint64(len(files))
		if err := r.receive(ctx, files); err != nil {
			return err
		}
	}
	switch _, err := recvWithTimeout(r.stream.Recv, r.cancel); {
	case err == nil:
		return errors.New("the server sent a message after the last file")
	case !errors.Is(err, io.EOF):
		return fmt.Errorf("the backup stream failed after all files were received: %w", err)
	}
	return nil
}

func (r *receiver) recv() (*backuppb.CreateResponse, error) {
	msg, err := recvWithTimeout(r.stream.Recv, r.cancel)
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return nil, fmt.Errorf("the backup was interrupted: %w", err)
	}
	return msg, nil
}

// receive fetches and stores the announced files that the repository lacks.
func (r *receiver) receive(ctx context.Context, announced []*backuppb.File) error {
	r.checkTime = max(r.checkTime-checkCredit, 0)
	var wanted backuppb.CreateRequest
	files := make([]backup.File, len(announced))
	for i, f := range announced {
		if len(f.Sha256) != sha256.Size {
			return fmt.Errorf("the server announced file %q with a checksum of the wrong length (%d bytes)", f.Name, len(f.Sha256))
		}
		files[i] = backup.File{Name: f.Name, Size: int64(f.Size), SHA: backup.Sum(f.Sha256)}
		switch reused, err := r.tryReuse(ctx, files[i]); {
		case err != nil:
			return err
		case reused:
			r.progress.Bytes += files[i].Size
		default:
			wanted.Wanted = append(wanted.Wanted, uint32(i))
		}
	}
	r.report(r.progress)
	if err := r.stream.Send(&wanted); err != nil {
		if _, cause := r.recv(); cause != nil {
			return cause
		}
		return err
	}
	for _, i := range wanted.Wanted {
		r.left = files[i].Size
		if err := r.to.Write(ctx, files[i], r); err != nil {
			return err
		}
	}
	return nil
}

// Read reads the current file.
func (r *receiver) Read(p []byte) (int, error) {
	if r.left == 0 {
		return 0, io.EOF
	}
	if len(r.chunk) == 0 {
		msg, err := r.recv()
		if err != nil {
			return 0, err
		}
		if r.chunk = msg.GetChunk(); len(r.chunk) == 0 || int64(len(r.chunk)) > r.left {
			return 0, fmt.Errorf("the server sent a chunk of %d bytes, but the file has %d bytes left", len(r.chunk), r.left)
		}
		r.progress.Bytes += int64(len(r.chunk))
		r.progress.New += int64(len(r.chunk))
		r.report(r.progress)
	}
	n := copy(p, r.chunk)
	r.chunk = r.chunk[n:]
	r.left -= int64(n)
	return n, nil
}
