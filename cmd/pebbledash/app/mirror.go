package app

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/migrate"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/member"
)

func openMirror(ctx context.Context, cfg migrate.MirrorConfig, clk clock.Clock, logger *slog.Logger) (*migrate.Mirror, error) {
	cfg.Clock = clk
	cfg.Logger = logger
	mirror, err := migrate.OpenMirror(ctx, cfg)
	if errors.Is(err, migrate.ErrTwoClusters) {
		err = subcommand.ConfigError{Err: err}
	}
	return mirror, err
}

// gatewayMirror returns [gateway.Config.Mirror].
func (e *Env) gatewayMirror() gateway.Mirror {
	if e.mirror == nil {
		return nil
	}
	return e.mirror
}

// replaceDamagedMirror reports whether a mirror that has failed to open will copy its source anew after a restart.
func (e *Env) replaceDamagedMirror(err error) bool {
	if e.mirror == nil || !errors.Is(err, member.ErrNoPeers) {
		return false
	}
	cause, _, _ := strings.Cut(err.Error(), "; ") // The rest is advice for a member.
	return e.mirror.ReplaceDamagedCopy(errors.New(cause))
}

// closePeerPortOfMirror makes the peer listeners drop all connections until the promotion. Peers can read all data
// without a password.
func (e *Env) closePeerPortOfMirror() {
	if e.mirror == nil {
		return
	}
	for i, l := range e.PeerListeners {
		e.PeerListeners[i].Listener = gatedListener{l.Listener, e.mirror.IsPromoted}
	}
}

type gatedListener struct {
	net.Listener
	isOpen func() bool
}

func (l gatedListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil || l.isOpen() {
			return conn, err
		}
		_ = conn.Close()
	}
}

// startMirror makes a mirror follow its source. The channel receives the error that must end the process.
//
// REQUIRES: the member is ready, and serves no client yet.
func (s *memberServer) startMirror() (<-chan error, error) {
	mirror := s.env.mirror
	if mirror == nil {
		return nil, nil
	}
	if err := s.recordMirrorPeerURLs(); err != nil {
		s.env.Logger.Warn("cannot record the mirror's peer URLs, so other members might not reach it", "error", err)
	}
	if err := mirror.Start(s.lifetime, s.gateway.Destination(), s.member.RevisionTime); err != nil {
		if s.lifetime.Err() != nil {
			err = nil
		}
		return nil, err
	}
	s.env.Registry.MustRegister(mirror)
	failed := make(chan error, 1)
	s.background.Go(func() {
		if err := mirror.Run(s.lifetime); err != nil {
			failed <- err
		}
	})
	return failed, nil
}

// recordMirrorPeerURLs puts the peer URLs of the flags into the member list. An operator often sets them long after the
// first start. Once the mirror is promoted, only URLs that no other machine reaches give way, so "member update" lasts.
func (s *memberServer) recordMirrorPeerURLs() error {
	members := s.member.Members()
	if len(members) != 1 || s.env.mirror.IsFrozen() {
		return nil
	}
	isReachable := slices.ContainsFunc(members[0].PeerURLs, func(text string) bool {
		u, err := url.Parse(text)
		return err != nil || !options.IsLocal(*u)
	})
	urls, err := member.ParseURLs(options.Strings(s.env.Config.AdvertisePeerURLs))
	if err != nil || slices.Equal(urls, members[0].PeerURLs) || (isReachable && s.env.mirror.IsPromoted()) {
		return err
	}
	_, err = s.member.MemberUpdate(s.lifetime, members[0].ID, urls)
	return err
}

// mirrorBanner returns the console's notice that the member is a mirror.
func (s *memberServer) mirrorBanner() checkup.Finding {
	if s.env.mirror == nil {
		return checkup.Finding{}
	}
	st := s.env.mirror.Summary()
	source := st.Source.GetName()
	if source == "" && len(s.env.Config.Mirror.From.URLs) > 0 {
		source = s.env.Config.Mirror.From.URLs[0]
	}
	f := checkup.Finding{Level: checkup.Warn, Summary: "This is a read-only mirror of " + source + "."}
	f.Advice = fmt.Sprintf("It is %s behind, at revision %d (%s).", cli.FormatLag(st), st.Revision, migrate.StateName(st.State))
	switch {
	case st.SourceReturned:
		return checkup.Finding{Level: checkup.Bad, Summary: sentence(st.Problem), Advice: st.Advice}
	case st.State == migrationpb.StandbyStatus_PROMOTED:
		return checkup.Finding{}
	case st.State == migrationpb.StandbyStatus_ENDED:
		f.Summary = "This is an earlier copy of " + source + "."
		f.Advice = fmt.Sprintf("It ends at revision %d, and follows no source.", st.Revision)
	case st.Problem != "":
		f.Advice += " " + sentence(st.Problem)
	case st.State == migrationpb.StandbyStatus_IN_STEP:
		f.Level = checkup.Good
	}
	if c := st.Comparison; c != nil && c.Hash == c.SourceHash {
		f.Advice += fmt.Sprintf(" Its hash equalled the source's at revision %d, on %s.", c.Revision, migrate.FormatTime(time.UnixMilli(c.TimeUnixMs)))
	}
	return f
}

// sentence makes a sentence of a mirror's problem. The name etcd and a URL keep their case.
func sentence(problem string) string {
	if strings.HasPrefix(problem, "etcd") || strings.HasPrefix(problem, "http") {
		return problem + "."
	}
	return strings.ToUpper(problem[:1]) + problem[1:] + "."
}

// recentGapAge is how long a gap counts as a finding.
const recentGapAge = 24 * time.Hour

// mirrorFindings reports what is wrong with a mirror.
func (s *memberServer) mirrorFindings() (all []checkup.Finding) {
	if s.env.mirror == nil {
		return nil
	}
	add := func(level checkup.Level, advice, format string, args ...any) {
		all = append(all, checkup.Finding{Level: level, Summary: fmt.Sprintf(format, args...), Advice: advice, AdminOnly: true})
	}
	st := s.env.mirror.Summary()
	switch {
	case st.SourceReturned || st.State == migrationpb.StandbyStatus_STOPPED:
		add(checkup.Bad, st.Advice, "%s", sentence(st.Problem))
	case st.Problem != "" && st.State != migrationpb.StandbyStatus_ENDED:
		add(checkup.Warn, st.Advice, "%s", sentence(st.Problem))
	}
	if c := st.Comparison; c.GetHash() != c.GetSourceHash() {
		add(checkup.Bad, `Compare the source's members (etcdctl endpoint hashkv --cluster). If they agree, run "pebbledash mirror reset".`,
			"The mirror differs from its source at revision %d.", c.Revision)
	}
	if n := len(st.Gaps); n > 0 && s.env.Clock.Since(time.UnixMilli(st.Gaps[n-1].TimeUnixMs)) < recentGapAge {
		add(checkup.Warn, "The source had compacted them before the mirror was back. The keys are complete again.",
			"The history lacks the changes between revisions %d and %d.", st.Gaps[n-1].From, st.Gaps[n-1].To)
	}
	if n := len(st.EarlierCopies); n > 0 {
		add(checkup.Warn, "It holds the history up to then, and Secrets. Delete it when you no longer need it.",
			"The mirror was reset, or was damaged. Earlier copies: %d, the last in %s.", n, st.EarlierCopies[n-1])
	}
	return all
}
