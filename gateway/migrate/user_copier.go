package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// The destination admits nobody whom the source refuses. So it gets the users before any key, and follows their changes:
//
//  1. When the source's auth revision has changed, its users, roles and grants are read by requests, and apply at once.
//  2. Any password may have changed. The destination refuses them until a snapshot has brought the hashes, except those
//     with which the migration itself has just logged in.
//  3. If the source refuses the migration, or its changed users cannot be read, the destination admits nobody.
//  4. A source that is silent, or no longer continues the copy, changes nothing.

// settingsInterval is the time between two checks of a source's users and alarms. If authentication is enabled, it is
// pollInterval.
const settingsInterval = pollsPerCheck * pollInterval

// settings is the result of a check of the source's users and alarms.
type settings struct {
	// alarms holds the kinds of the source's alarms.
	alarms []string
	// users describes the destination's copy.
	users *migrationpb.Users
	// err is why the users could not be copied, if so.
	err error
	// hasLogGrown is set if the source has changed in any way since the last check.
	hasLogGrown bool
}

// A userCopier copies the source's users during one attempt. It is safe for concurrent use.
type userCopier struct {
	m *migration
	// isPassive is set if the destination is a mirror in another process, which copies the users by itself.
	isPassive bool

	// copyMu is held during each step, and guards the fields up to mu. It is taken before mu.
	copyMu    sync.Mutex
	isStarted bool
	// have describes the destination's users.
	have *migrationpb.Users
	// isCompared is set once all rules were read in this attempt.
	isCompared bool
	// quietIndex is the source's raft index at which the users were last found equal.
	quietIndex uint64
	// previous is the source's status at the last check.
	previous *pb.StatusResponse
	// passwordsErr is the result of the last attempt to confirm the passwords.
	passwordsErr error

	// mu guards last. No other lock is taken while it is held.
	mu   sync.Mutex
	last settings
}

// warning describes what the last check has found wrong, or is empty.
func (u *userCopier) warning() string {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.last.warning()
}

func (s settings) warning() string {
	switch {
	case len(s.alarms) > 0:
		return fmt.Sprint("the source has raised the alarm ", strings.Join(s.alarms, " and "))
	case s.err != nil:
		return "cannot copy the source's users: " + plainText(s.err)
	}
	return ""
}

// start copies the users, and then follows them in the background, also after an error. Further calls do nothing.
func (u *userCopier) start(ctx context.Context) error {
	u.copyMu.Lock()
	defer u.copyMu.Unlock()
	if u.isStarted {
		return nil
	}
	u.isStarted = true
	err := u.checkLocked(ctx)
	u.m.workers.Go(func() { u.follow(ctx) })
	if err != nil {
		return fmt.Errorf("cannot copy the source's users: %w", err)
	}
	return nil
}

// follow returns when ctx ends, or the users cannot be followed. The changes that have arrived by then are still stored.
func (u *userCopier) follow(ctx context.Context) {
	// passwords is nil unless a snapshot is on its way.
	var passwords <-chan fetchedUsers
	var checkDelay, fetchDelay time.Duration
	for {
		u.copyMu.Lock()
		have := u.have
		u.copyMu.Unlock()
		// begun is nil once the attempt has begun. Until then it may fetch a snapshot anyway.
		begun := u.m.begun
		select {
		case <-begun:
			begun = nil
		default:
		}
		if passwords == nil && begun == nil && have.GetUnconfirmed() && !u.isPassive {
			passwords = u.fetchPasswords(ctx, fetchDelay)
		}
		interval := settingsInterval
		if have.GetEnabled() {
			interval = pollInterval
		}
		var err error
		select {
		case <-ctx.Done():
			return
		case <-begun:
		case <-u.m.cfg.Clock.After(interval + checkDelay):
			err = u.check(ctx)
			checkDelay = delayAfter(err, checkDelay)
		case r := <-passwords:
			passwords = nil
			err = u.confirm(ctx, r)
			fetchDelay = delayAfter(err, fetchDelay)
		}
		if errors.Is(err, errRefused) {
			// A replay may take long, and must not delay the lock.
			err = cmp.Or(lockDestination(ctx, u.m.cfg, u.m.cfg.From.only(u.m.url)), err)
		}
		if errors.Is(err, errRefused) || isContradiction(err) {
			u.m.spool.end(err, false)
			return
		}
	}
}

// delayAfter returns the pause after a try that had the given pause before it.
func delayAfter(err error, last time.Duration) time.Duration {
	if err == nil {
		return 0
	}
	return longer(last)
}

type fetchedUsers struct {
	users
	err error
}

// fetchPasswords reads a snapshot in the background, after a delay.
func (u *userCopier) fetchPasswords(ctx context.Context, delay time.Duration) <-chan fetchedUsers {
	result := make(chan fetchedUsers, 1)
	u.m.workers.Go(func() {
		var r fetchedUsers
		if r.err = clock.Sleep(ctx, u.m.cfg.Clock, delay); r.err == nil {
			r.users, r.err = readSnapshot(ctx, u.m, func(Progress) {}, usersOfSnapshot)
		}
		result <- r
	})
	return result
}

var alarmKind = regexp.MustCompile(`\balarm:\s*([A-Z]+)`)

// alarmsOf takes the alarms from a status, because asking for them is an entry of etcd's log.
func alarmsOf(st *pb.StatusResponse) (kinds []string) {
	for _, text := range st.GetErrors() {
		if match := alarmKind.FindStringSubmatch(text); match != nil {
			kinds = append(kinds, match[1])
		}
	}
	slices.Sort(kinds)
	return slices.Compact(kinds)
}

func (u *userCopier) publish(ctx context.Context, now settings) {
	now.users = u.have
	now.alarms = alarmsOf(u.previous)
	now.err = cmp.Or(now.err, u.passwordsErr)
	u.mu.Lock()
	u.last = now
	u.mu.Unlock()
	if ctx.Err() == nil {
		u.m.cfg.session.sawSettings(ctx, u.m, now)
	}
}

// check reads the source's status, and copies its rules if they have changed.
func (u *userCopier) check(ctx context.Context) error {
	u.copyMu.Lock()
	defer u.copyMu.Unlock()
	return u.checkLocked(ctx)
}

func (u *userCopier) checkLocked(ctx context.Context) error {
	// A silent source must not keep a replay waiting for long.
	ctx, cancel := context.WithTimeout(ctx, silenceTimeout)
	defer cancel()
	st, err := u.m.src.status(ctx)
	if err != nil {
		return markRefusal(err)
	}
	u.markSize(st)
	// etcd logs each question for its users, so it is asked only if its log has other new entries.
	hasLogGrown := st.RaftIndex != u.quietIndex || u.m.src.runsPebbledash
	if hasLogGrown && !u.isPassive && u.m.src.age == modern {
		err = u.copyRules(ctx, st)
	}
	u.publish(ctx, settings{err: err, hasLogGrown: hasLogGrown})
	return err
}

// markSize notes the latest size of the source whose changes have all been copied.
func (u *userCopier) markSize(st *pb.StatusResponse) {
	var copied int64
	for _, w := range u.m.witnesses.last(1) {
		copied = w.revision
	}
	u.m.cfg.session.changeMarks(func(marks *sourceMarks) {
		for _, s := range []*pb.StatusResponse{u.previous, st} {
			if s != nil && (marks.UsedBytes == 0 || s.GetHeader().GetRevision() <= copied) {
				marks.UsedBytes = s.DbSizeInUse
			}
		}
	})
	u.previous = st
}

// copyRules makes step 1. st is the source's status from just before.
func (u *userCopier) copyRules(ctx context.Context, st *pb.StatusResponse) error {
	hasNewLog, err := u.m.hasNewLog(ctx, st)
	if err != nil {
		return err
	}
	want, err := u.m.src.authVersion(ctx)
	if err != nil {
		return err
	}
	// A restore can lead to the same version with other users, so each attempt compares them once.
	if hasChanged := want != versionOfUsers(u.have); hasChanged || hasNewLog || !u.isCompared || u.have.GetOutdated() {
		err := u.list(ctx, want, hasNewLog)
		if err != nil && hasChanged && !isContradiction(err) && status.Code(err) != codes.FailedPrecondition {
			err = errors.Join(err, u.markOutdated(context.WithoutCancel(ctx)))
		}
		if err != nil {
			return err
		}
		u.isCompared = true
	}
	after, err := u.m.src.status(ctx)
	if err != nil {
		return err
	}
	if after.RaftIndex <= st.RaftIndex+1 {
		u.quietIndex = after.RaftIndex
	}
	u.m.cfg.session.changeMarks(func(marks *sourceMarks) { marks.RaftIndex = st.RaftIndex })
	return nil
}

func (u *userCopier) list(ctx context.Context, v authVersion, passwordsMayDiffer bool) error {
	passwords, err := u.m.src.acceptedPasswords(ctx, u.m.cfg.From, u.m.cfg.To)
	if err != nil {
		return err
	}
	all, err := u.m.src.listUsers(ctx, v, passwords)
	if err != nil {
		return err
	}
	// Behind a proxy, these may be the users of a restored source.
	head, _, err := u.m.checkSource(ctx, u.m.witnesses.last(fewWitnesses))
	if err != nil {
		return err
	}
	return u.replace(ctx, &migrationpb.ReplaceUsersRequest{
		Kind: migrationpb.ReplaceUsersRequest_LISTED, Rows: all.rows, SourceRevision: head.Revision,
		PasswordsMayDiffer: passwordsMayDiffer, HasPassword: len(passwords) > 0,
	})
}

// confirm makes step 2 with the users of a snapshot, unless they have changed again.
func (u *userCopier) confirm(ctx context.Context, all fetchedUsers) (err error) {
	u.copyMu.Lock()
	defer u.copyMu.Unlock()
	defer func() {
		u.passwordsErr = err
		u.publish(ctx, settings{})
	}()
	if all.err != nil {
		return all.err
	}
	now, err := u.m.src.authVersion(ctx)
	if err != nil {
		return err
	}
	if now != all.authVersion || now != versionOfUsers(u.have) {
		return u.checkLocked(ctx)
	}
	head, _, err := u.m.checkSource(ctx, u.m.witnesses.last(fewWitnesses))
	if err != nil {
		return err
	}
	return u.replace(ctx, &migrationpb.ReplaceUsersRequest{Rows: all.rows, SourceRevision: head.Revision, HasPassword: u.m.cfg.hasPassword()})
}

// copyFromSnapshot copies the users of a snapshot that is about to be replayed, unless the destination knows better. It
// does not call the source.
func (u *userCopier) copyFromSnapshot(ctx context.Context, file *snapshot.File) error {
	u.copyMu.Lock()
	defer u.copyMu.Unlock()
	all, err := usersOfSnapshot(file)
	if err != nil || u.isPassive || u.have.GetOutdated() || all.isBefore(versionOfUsers(u.have)) {
		return err
	}
	return u.replace(ctx, &migrationpb.ReplaceUsersRequest{Rows: all.rows, SourceRevision: u.m.head, HasPassword: u.m.cfg.hasPassword()})
}

// markOutdated makes step 3.
func (u *userCopier) markOutdated(ctx context.Context) error {
	return u.replace(ctx, &migrationpb.ReplaceUsersRequest{Kind: migrationpb.ReplaceUsersRequest_OUTDATED})
}

func (u *userCopier) replace(ctx context.Context, r *migrationpb.ReplaceUsersRequest) error {
	if r.Kind != migrationpb.ReplaceUsersRequest_OUTDATED && len(r.Rows) == 0 && u.have.GetRevision() <= 1 && !u.have.GetOutdated() {
		return nil // Neither side has ever had a user.
	}
	r.ClusterId = u.m.source.ClusterId
	st, err := u.m.dst.migration.ReplaceUsers(ctx, r)
	if status.Code(err) == codes.Unimplemented {
		return fmt.Errorf("the destination cannot take the source's users before its keys; upgrade it to this release: %w", err)
	}
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	u.have = st.Users
	return nil
}

// lockDestination makes step 3 for a source that has refused the migration at e's only URL. A store that has replaced the
// source has no say, and the result is then errOtherCluster or errRestored.
func lockDestination(ctx context.Context, cfg Config, e Endpoint) error {
	if cfg.stoppedBy != nil {
		return cfg.stoppedBy
	}
	dst, st, err := firstAnswering(ctx, cfg.To)
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	defer dst.close()
	if !st.On || st.Source.GetClusterId() == 0 || (st.IsMirror && !cfg.To.isOwn()) {
		return nil
	}
	switch id := identifyAll(ctx, e)[0]; {
	case id.clusterID == 0: // A proxy hides it.
	case id.clusterID != st.Source.ClusterId:
		return otherClusterError(st.Source.ClusterId, id.clusterID)
	case id.revision < st.GetHeader().GetRevision():
		return behindError(id.revision, st.GetHeader().GetRevision())
	}
	u := userCopier{m: &migration{dst: dst, source: st.Source}}
	return u.markOutdated(ctx)
}
