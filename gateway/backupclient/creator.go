package backupclient

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/member"
)

// Progress describes a running backup.
type Progress struct {
	// Bytes is how much of the backup is in the repository so far.
	Bytes int64
	// Total is the size of a full backup. It is 0 for an incremental backup, whose size is not known in advance.
	Total int64
	// New is the number of bytes transferred so far. Unlike Bytes, it excludes files that the repository already had.
	New int64
}

// Options configures Run.
type Options struct {
	// Full asks for a full backup even if an incremental one is possible.
	Full bool
	// Progress, if not nil, is called on the caller's goroutine.
	Progress func(Progress)

	// onBegin, if not nil, is called before the backup's data is transferred.
	//
	// NB: setting this field also puts Run into "backup follow" mode, so only a [Follower] may set it. In that mode,
	// Run refuses members that lack a quorum or have a CORRUPT alarm.
	onBegin func(line string, mark backup.Mark)
	// fullEvery is [FollowConfig.FullEvery].
	fullEvery time.Duration
}

// Run adds a backup to a repository. The backup is incremental if the cluster's revisions continue from the previous
// backup.
func Run(ctx context.Context, cfg dial.Config, to *backup.Creation, opts Options) (*backup.Manifest, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if opts.Progress == nil {
		opts.Progress = func(Progress) {}
	}
	// After a CORRUPT alarm, the earlier backups are suspect too.
	opts.Full = opts.Full || (to.Previous != nil && hasCorruptAlarm(to.Previous))
	c := creator{to: to, cancel: cancel, Options: opts}
	// "backup create" (onBegin == nil) may use a member that has no quorum. "backup follow" must not.
	cfg.AllowNoQuorum = c.onBegin == nil
	conn, err := dial.First(ctx, cfg, c.start)
	if err != nil && len(c.corruptEndpoints) > 0 && c.onBegin == nil {
		// Every usable member has a CORRUPT alarm. Accept one of them, because a damaged backup is better than none.
		c.allowCorrupt = true
		conn, err = dial.First(ctx, cfg, c.start)
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	if c.onBegin != nil {
		c.onBegin(c.manifest.Line, c.manifest.Mark)
	}
	if err := c.transfer(ctx); err != nil {
		return nil, err
	}
	return c.manifest, to.Finish(ctx, c.manifest)
}

// creator is the state of one call of Run.
type creator struct {
	Options
	to *backup.Creation
	// cancel ends all RPCs of the backup.
	cancel context.CancelFunc
	// tip identifies the newest revision that is already backed up, including changes stored by "backup follow". It is
	// zero if there is no earlier backup to continue.
	tip backup.Mark
	// mayExtend is set if an incremental backup is wanted, and the files of the previous backup have been checked.
	mayExtend bool
	// allowCorrupt allows a full backup of a member that has a CORRUPT alarm.
	allowCorrupt bool
	// corruptEndpoints lists the endpoints that were skipped because of a CORRUPT alarm.
	corruptEndpoints []string

	// The following fields are set by creator.begin.
	manifest *backup.Manifest
	transfer func(context.Context) error
}

// start finds the backup on which to build, checks its files, and begins the new backup.
func (c *creator) start(ctx context.Context, conn *grpc.ClientConn) error {
	choosing, cancel := context.WithTimeout(ctx, beginTimeout)
	defer cancel()
	err := c.choosePrevious(choosing, backuppb.NewBackupClient(conn))
	if c.isFatal(err) || status.Code(err) == codes.DeadlineExceeded || errors.As(err, new(repositoryError)) {
		return err
	}
	if c.mayExtend = err == nil && !c.Full && !c.isFullDue(); c.mayExtend {
		if err := c.to.CheckPrevious(ctx); err != nil {
			return err
		}
	}
	return c.beginWithTimeout(ctx, conn)
}

// beginWithTimeout is like begin, but gives up after beginTimeout.
func (c *creator) beginWithTimeout(ctx context.Context, conn *grpc.ClientConn) error {
	ctx, cancel := context.WithCancel(ctx) // Do not defer cancel: the transfer uses ctx until Run returns.
	_, err := dial.Within(beginTimeout, errBeginTimeout, func() (struct{}, error) { return struct{}{}, c.begin(ctx, conn) }, cancel)
	return err
}

// begin asks a member to start an incremental backup or, if that is not possible, a full backup.
func (c *creator) begin(ctx context.Context, conn *grpc.ClientConn) error {
	if !c.allowCorrupt && slices.Contains(c.corruptEndpoints, conn.Target()) {
		// An earlier attempt found a CORRUPT alarm on this member. Do not make it prepare another backup that we would
		// discard.
		return errCorruptAlarm
	}
	if c.mayExtend && c.to.CanExtend() && !hasCorruptAlarm(c.to.Previous) {
		err := c.beginIncremental(ctx, backuppb.NewBackupClient(conn))
		if err == nil || c.isFatal(err) {
			return err
		}
	}
	err := c.beginFull(ctx, conn)
	if status.Code(err) == codes.Unimplemented {
		return fmt.Errorf("the server is not Pebbledash (to back up etcd, use \"etcdctl snapshot save\"): %w", err)
	}
	return err
}

// isFullDue reports whether a Follower's last full backup is about c.fullEvery old, or older.
func (c *creator) isFullDue() bool {
	// The clock may jump, so do not use the current time. Instead, estimate the current time as p's time plus one
	// interval. Add another half interval for jitter.
	p := c.to.Previous
	return c.onBegin != nil && p != nil && p.SteadyTime.Sub(p.Checkpoint().SteadyTime)+c.to.Interval*3/2 > c.fullEvery
}

// isFatal reports whether to give up after an error from the Changes RPC, instead of falling back to a full backup.
func (c *creator) isFatal(err error) bool {
	// "backup create" (onBegin == nil) always falls back to a full backup. "backup follow" falls back only if the error
	// shows that the cluster was restored or replaced. Any other error, such as a lost quorum, might be temporary, and
	// a full backup could then needlessly start a new line of backups.
	return c.onBegin != nil && err != nil && !isDiverged(err)
}

func (c *creator) beginIncremental(ctx context.Context, client backuppb.BackupClient) error {
	previous := c.to.Previous
	changes, err := openChanges(ctx, client, previous.Mark, true, nil)
	if err != nil {
		return err
	}
	if err := checkMark(ctx, client, c.tip); err != nil {
		changes.close()
		return err
	}
	m := manifestOf(changes.source)
	head := changes.head
	m.Revision = head.To.Revision
	m.Compacted = max(head.Compacted, previous.Compacted)
	m.Routes = previous.Routes
	m.Line = previous.Line
	m.Mark = head.To
	m.MemberTime = head.Time
	m.Lag = head.Lag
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

// errCorruptAlarm has the code Unavailable, so that dial.First tries the next endpoint.
var errCorruptAlarm = status.Error(codes.Unavailable, "the member has an active CORRUPT alarm")

// hasCorruptAlarm reports whether the backup m was taken from a member that had a CORRUPT alarm. An alarm with member
// ID 0 applies to all members.
func hasCorruptAlarm(m *backup.Manifest) bool {
	return slices.ContainsFunc(m.Alarms, func(text string) bool {
		var a pb.AlarmMember
		return prototext.Unmarshal([]byte(text), &a) == nil && a.Alarm == pb.AlarmType_CORRUPT &&
			(a.MemberID == 0 || member.FormatID(a.MemberID) == m.MemberID)
	})
}
