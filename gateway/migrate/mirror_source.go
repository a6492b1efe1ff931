package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"k8s.io/apimachinery/pkg/util/version"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

const (
	// maxRetryInterval limits the wait between two rounds of attempts, which doubles from retryInterval.
	maxRetryInterval = 16 * time.Second
	// otherClusterTimeout is how long some of the source's URLs must lead to another cluster, while the others fail, before
	// the mirror follows that cluster. One member may have been emptied while the others are away for a moment.
	otherClusterTimeout = 30 * time.Second
	// settingsInterval is the time between two checks of the source's users and members.
	settingsInterval = pollsPerCheck * pollInterval
	// maxMemberURLs limits the learned URLs of the source.
	maxMemberURLs = 32
)

// errUnsupported means that the source lacks what a mirror needs.
var errUnsupported = errors.New("the source cannot be mirrored")

// checkSupported returns errUnsupported unless the cluster is etcd 3.5 or later, or Pebbledash.
func (c *cluster) checkSupported(ctx context.Context) error {
	const imitation = "%w: it only imitates a part of etcd, as kine does, and has neither a cluster ID nor snapshots"
	st, err := c.maintenance.Status(ctx, &pb.StatusRequest{})
	if status.Code(err) == codes.Unimplemented || (err == nil && st.GetHeader().GetClusterId() == 0) {
		return fmt.Errorf(imitation, errUnsupported)
	}
	if err != nil {
		return err
	}
	if v, err := version.ParseGeneric(st.Version); err == nil && v.LessThan(version.MajorMinor(3, 5)) {
		return fmt.Errorf("%w: etcd %s does not report changes of users; upgrade it to 3.5 or later", errUnsupported, v)
	}
	return nil
}

// sourceURLs returns the given URLs of the source, and then those that its members have advertised.
func (s *Mirror) sourceURLs() []string {
	urls := slices.Clone(s.cfg.From.URLs)
	for _, u := range s.dir.notes().Members {
		if !slices.Contains(urls, u) {
			urls = append(urls, u)
		}
	}
	return urls
}

// config returns the configuration of a migration from one member of the source.
func (s *Mirror) config(url string) Config {
	from := s.cfg.From
	from.URLs = []string{url}
	return Config{From: from, To: s.to, WorkDir: s.dir.workDir(), Clock: s.cfg.Clock, Report: s.report, mirror: s}
}

// A search is the state of the attempts since the mirror last followed its source.
type search struct {
	wait time.Duration
	// needsSnapshot is set from an error that calls for a snapshot until one is copied.
	needsSnapshot bool
	// strangers holds the errors of the URLs that have led to another cluster in this round.
	strangers []error
	// strangerSince is when the first of the rounds with strangers has ended.
	strangerSince time.Time
}

// followSource tries the source's members in rounds. It returns when ctx ends, or the copy cannot go on.
func (s *Mirror) followSource(ctx context.Context) error {
	var state search
	for {
		state.strangers = nil
		s.change(func(p *position) { p.strangerProblem = "" })
		urls := s.sourceURLs()
		for _, url := range urls {
			if err := s.tryMember(ctx, url, &state); err != nil || ctx.Err() != nil {
				return err
			}
		}
		if len(state.strangers) == 0 {
			state.strangerSince = time.Time{}
		} else {
			state.strangerSince = cmp.Or(state.strangerSince, s.cfg.Clock.Now())
			if len(state.strangers) == len(urls) || s.cfg.Clock.Since(state.strangerSince) >= otherClusterTimeout {
				return s.endCopy(state.strangers[0])
			}
		}
		state.wait = min(max(2*state.wait, retryInterval), maxRetryInterval)
		if sleep(ctx, s.cfg.Clock, state.wait) != nil {
			return nil
		}
	}
}

// tryMember follows one member of the source until that fails. It returns an error only if followSource must return.
func (s *Mirror) tryMember(ctx context.Context, url string, state *search) error {
	st, err := s.replaySaved(ctx)
	if err == nil && !st.On {
		s.Finished()
		return nil
	}
	if err == nil {
		err = s.checkRoom(0)
	}
	if err == nil {
		s.beginAttempt(url)
		err = attempt(ctx, s.config(url), 0, state.needsSnapshot, func(ctx context.Context, m *migration) error {
			state.needsSnapshot = false
			ctx, cancel := context.WithCancelCause(ctx)
			defer cancel(nil)
			m.workers.Go(func() { cancel(s.followSettings(ctx, m)) })
			err := m.follow(ctx, 0)
			return cmp.Or(context.Cause(ctx), err)
		})
	}
	if s.endAttempt(ctx, url, err) {
		*state = search{}
	}
	switch {
	case ctx.Err() != nil:
	case callsForSnapshot(err):
		state.needsSnapshot = true
	case errors.Is(err, errUnsupported) && st.GetSource().GetClusterId() == 0 && len(s.dir.earlierCopies()) == 0:
		return fmt.Errorf("%s: %w", url, err)
	case errors.Is(err, errOtherCluster):
		state.strangers = append(state.strangers, err)
		if slices.Contains(s.cfg.From.URLs, url) {
			s.change(func(p *position) {
				p.strangerProblem = url + " leads to another cluster than the one that is mirrored; correct --from"
			})
		}
	case errors.Is(err, errRestored):
		return s.endCopy(err) // The member has answered for a quorum of the same cluster.
	}
	return nil
}

// endCopy makes the next start set the copy aside.
func (s *Mirror) endCopy(reason error) error {
	name := s.dir.newEarlierName(s.cfg.Clock.Now())
	members := s.sourceURLs()
	err := s.dir.update(func(n *mirrorNotes) {
		if n.PromoteTo == 0 {
			n.Members = members
			n.EndReason = reason.Error()
			n.MoveTo = name
		}
	})
	if err != nil {
		return err
	}
	s.cfg.Logger.Warn("the copy cannot go on; restarting to set it aside", "error", reason)
	return ErrRestart
}

// maxDailyCopies is the number of copies in a day after which damage ends no further one. The disk is probably failing.
const maxDailyCopies = 3

// ReplaceDamagedCopy makes the next start set aside a copy that cannot be opened, and reports whether it will.
func (s *Mirror) ReplaceDamagedCopy(damage error) bool {
	if n := s.dir.notes(); n.IsPromoted || n.IsEarlier || n.PromoteTo > 0 {
		return false
	}
	recent := slices.DeleteFunc(s.dir.earlierCopies(), func(path string) bool {
		at, err := time.Parse(earlierLayout, filepath.Base(path))
		return err != nil || s.cfg.Clock.Since(at) > 24*time.Hour
	})
	return len(recent) < maxDailyCopies && errors.Is(s.endCopy(damage), ErrRestart)
}

// replaySaved completes the replay of a snapshot that a stop has interrupted. It needs no source, which may be gone. It
// returns the destination's status.
func (s *Mirror) replaySaved(ctx context.Context) (*migrationpb.StatusResponse, error) {
	st, err := s.readDestination(ctx)
	if err != nil || !st.On || st.GetSource().GetClusterId() == 0 {
		return st, err
	}
	m := &migration{cfg: s.config(""), source: st.Source, isResuming: true}
	ctx, m.cancel = context.WithCancel(ctx)
	defer m.close()
	file, _ := m.openSavedSnapshot(ctx, st.GetHeader().GetRevision())
	if file == nil {
		if ctx.Err() != nil {
			return st, ctx.Err()
		}
		return st, removeSnapshot(m.snapshotPath())
	}
	if m.dst, err = connect(ctx, s.to, 0); err != nil {
		return st, errors.Join(err, file.Close())
	}
	if err := m.copySnapshot(ctx, file); err != nil {
		return st, err
	}
	s.isIncomplete.Store(false)
	s.change(func(p *position) { p.phase = "" })
	return st, removeSnapshot(m.snapshotPath())
}

// beginReplay copies the users of a snapshot, so that they guard its keys from the first one on. s may be nil.
func (s *Mirror) beginReplay(ctx context.Context, file *snapshot.File) error {
	if s == nil {
		return nil
	}
	rows, err := userRows(file)
	if err != nil {
		return err
	}
	if err := s.dst.ReplaceUsers(ctx, rows); err != nil {
		return err
	}
	s.isIncomplete.Store(true)
	s.dst.EndWatches()
	return nil
}

// followSettings copies the source's users, and learns its members. It returns when ctx ends, or if the mirror's user may
// no longer read the users. Keys must not be copied then, because the wrong users would guard them.
func (s *Mirror) followSettings(ctx context.Context, m *migration) error {
	for wait := settingsInterval; sleep(ctx, s.cfg.Clock, wait) == nil; {
		err := s.copySettings(ctx, m)
		if ctx.Err() != nil || errors.Is(err, errNotRoot) {
			return err
		}
		s.setUsersProblem(err)
		wait = min(2*wait, maxRetryInterval)
		if err == nil {
			wait = settingsInterval
		}
	}
	return nil
}

var errNotRoot = errors.New("the mirror must read the source's users, so --from-user, or the name in --from-cert, needs the role root")

// copySettings makes one round of followSettings. etcd logs each question for its users, so it is asked only if its log
// has other new entries.
func (s *Mirror) copySettings(ctx context.Context, m *migration) error {
	before, err := m.src.maintenance.Status(ctx, &pb.StatusRequest{})
	if err != nil || (before.RaftIndex == m.quietIndex && !m.src.runsPebbledash) {
		return explainDenial(err)
	}
	want, err := m.src.auth.AuthStatus(ctx, &pb.AuthStatusRequest{})
	if err != nil {
		return explainDenial(err)
	}
	after, err := m.src.maintenance.Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return err
	}
	if err := s.learnMembers(ctx, m); err != nil {
		return err
	}
	got, err := m.dst.auth.AuthStatus(ctx, &pb.AuthStatusRequest{})
	if err != nil {
		return err
	}
	if got.Enabled != want.Enabled || max(got.AuthRevision, 1) != max(want.AuthRevision, 1) {
		// Only a snapshot has the hashes of passwords.
		rows, err := readSnapshot(ctx, m, userRows)
		if err != nil {
			return explainDenial(err)
		}
		return s.dst.ReplaceUsers(ctx, rows)
	}
	if after.RaftIndex <= before.RaftIndex+1 {
		m.quietIndex = after.RaftIndex
	}
	return nil
}

func explainDenial(err error) error {
	if status.Code(err) == codes.PermissionDenied {
		return fmt.Errorf("%w: %w", errNotRoot, err)
	}
	return err
}

// learnMembers notes the client URLs of the source's members.
func (s *Mirror) learnMembers(ctx context.Context, m *migration) error {
	list, err := pb.NewClusterClient(m.src.conn).MemberList(ctx, &pb.MemberListRequest{})
	if err != nil {
		return err
	}
	var urls []string
	for _, member := range list.Members {
		for _, u := range member.ClientURLs {
			if !member.IsLearner && len(urls) < maxMemberURLs && mayReplace(u, m.cfg.From.URLs[0]) {
				urls = append(urls, u)
			}
		}
	}
	slices.Sort(urls)
	if !slices.Equal(urls, s.dir.notes().Members) {
		s.note(func(n *mirrorNotes) { n.Members = urls })
	}
	return nil
}

// mayReplace reports whether an advertised URL may be used in place of one that works. It must be as safe for the
// password. And a member of another machine that advertises "localhost" does not mean ours.
func mayReplace(advertised, working string) bool {
	a, err := parseURL(advertised)
	if err != nil {
		return false
	}
	w, err := parseURL(working)
	isLocal := func(host string) bool {
		ip := net.ParseIP(host)
		return host == "localhost" || ip.IsLoopback() || ip.IsUnspecified()
	}
	return err == nil && a.Scheme == w.Scheme && (isLocal(w.Hostname()) || !isLocal(a.Hostname()))
}
