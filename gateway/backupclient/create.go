package backupclient

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/member"
)

// Progress describes a running backup.
type Progress struct {
	// Bytes of Total were received or were stored already, and New of them were received. Total is 0
	// for an incremental backup, whose size is not known in advance.
	Bytes, Total, New int64
}

// Options are those of Run.
type Options struct {
	// Full asks for a full backup even if an incremental one is possible.
	Full bool
	// Progress, if not nil, is called on the caller's goroutine.
	Progress func(Progress)

	// begun, if not nil, is called before the transfer. It also makes Run refuse a member that cannot
	// confirm a mark, instead of beginning a new line.
	begun func(line string, mark backup.Mark)
}

// Run adds a backup to a repository. The backup is incremental if the cluster continues the previous one.
func Run(ctx context.Context, cfg dial.Config, to *backup.Creation, opts Options) (*backup.Manifest, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if opts.Progress == nil {
		opts.Progress = func(Progress) {}
	}
	c := creator{to: to, Options: opts}
	var err error
	if p := to.Previous; p != nil && p.Line != "" {
		if c.tip, err = to.Tip(ctx, p.Line, p); err != nil {
			return nil, err
		}
	}
	conn, err := dial.First(ctx, cfg, c.begin)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	if c.begun != nil {
		c.begun(c.manifest.Line, c.manifest.Mark)
	}
	if err := c.transfer(ctx); err != nil {
		return nil, err
	}
	return c.manifest, to.Finish(ctx, c.manifest)
}

// creator is one call of Run.
type creator struct {
	Options
	to *backup.Creation
	// tip is the newest mark in the line of the previous backup, or zero.
	tip backup.Mark

	// begin sets these.
	manifest *backup.Manifest
	transfer func(context.Context) error
}

// begin has a member begin an incremental or a full backup.
func (c *creator) begin(ctx context.Context, conn *grpc.ClientConn) error {
	if !c.Full && c.to.CanExtend() {
		err := c.beginIncremental(ctx, backuppb.NewBackupClient(conn))
		if err == nil || c.isFatal(err) {
			return err
		}
	}
	err := c.beginFull(ctx, conn)
	if status.Code(err) == codes.Unimplemented {
		return fmt.Errorf("the server is not Pebbledash; \"etcdctl snapshot save\" works with etcd and with Pebbledash: %w", err)
	}
	return err
}

// isFatal reports whether an error of Changes ends the backup. A member without a quorum, a learner and
// an older version still give a full backup, but a follower must not begin a new line for them.
func (c *creator) isFatal(err error) bool {
	return c.begun != nil && err != nil && !isDiverged(err)
}

func (c *creator) beginIncremental(ctx context.Context, client backuppb.BackupClient) error {
	previous := c.to.Previous
	changes, err := openChanges(ctx, client, previous.Mark, true)
	if err != nil {
		return err
	}
	if err := checkMark(ctx, client, c.tip); err != nil {
		changes.close()
		return err
	}
	m, head := manifestOf(changes.source), changes.head
	m.Revision, m.Compacted, m.Routes = head.To.Revision, max(head.Compacted, previous.Compacted), previous.Routes
	m.Line, m.Mark, m.MemberTime = previous.Line, head.To, head.Time
	c.manifest = m
	c.transfer = func(ctx context.Context) error {
		defer changes.close()
		changes.progress = func(n int64) { c.Progress(Progress{Bytes: n, New: n}) }
		return c.to.WriteIncrement(ctx, changes)
	}
	return nil
}

func manifestOf(head *backuppb.Head) *backup.Manifest {
	return &backup.Manifest{
		ClusterID: member.FormatID(head.ClusterId), MemberID: member.FormatID(head.MemberId), Member: head.Member, Version: head.Version,
		Revision: head.Revision, Compacted: head.Compacted, Routes: head.Routes, Alarms: head.Alarms,
	}
}

// chooseLine returns the line of a full backup: that of the previous one, if the member continues it.
// It sets m.Unconfirmed if the member cannot tell.
func (c *creator) chooseLine(ctx context.Context, client backuppb.BackupClient, m *backup.Manifest) (string, error) {
	// Two writers that begin at the same time derive the same name.
	seed := m.ClusterID
	if p := c.to.Previous; p != nil {
		if seed += p.ID; p.Line != "" {
			err := checkMark(ctx, client, c.tip)
			if err == nil || c.isFatal(err) {
				return p.Line, err
			}
			m.Unconfirmed = !isDiverged(err)
		}
	}
	for line := backup.LineName(seed); ; line = backup.LineName(line) {
		// A backup that has failed may have left segments.
		tip, err := c.to.Tip(ctx, line, nil)
		if err != nil || tip.Revision == 0 {
			return line, err
		}
		if err := checkMark(ctx, client, tip); err == nil || c.isFatal(err) {
			return line, err
		}
	}
}
