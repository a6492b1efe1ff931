package mirror

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// A kind is a kind of incident.
type kind struct {
	name string
	// fits reports whether the incident can happen to the source. If it is nil, it always can.
	fits func(sourceConfig) bool
	// isRare is set for the kinds that check a mirror which has recovered, and that few draws would miss.
	isRare bool
}

func hasThreeMembers(s sourceConfig) bool { return s.hasThreeMembers }

var kinds = []kind{
	{name: "defragmentation", isRare: true},
	{name: "long absence", isRare: true},
	{name: "failover", isRare: true},
	{name: "timed absence", isRare: true},
	{name: "second cluster", isRare: true},
	{name: "rights", isRare: true, fits: func(s sourceConfig) bool { return s.hasAuth }},
	{name: "alarm", isRare: true},
	{name: "restored users", isRare: true, fits: func(s sourceConfig) bool { return !s.isPebbledash }},
	{name: "own password", isRare: true, fits: func(s sourceConfig) bool { return s.hasAuth && !s.hasTLS }},
	{name: "purge", isRare: true},
	{name: "regranted lease", isRare: true},
	{name: "splice", isRare: true, fits: func(s sourceConfig) bool { return s.hasProxy }},
	{name: "gap"},
	{name: "restore"},
	{name: "absence"},
	{name: "kill source"},
	{name: "renew mirror"},
	{name: "renew source", fits: func(s sourceConfig) bool { return s.hasTLS }},
	{name: "kill member", fits: hasThreeMembers},
	{name: "replace member", fits: hasThreeMembers},
}

func kindNamed(name string) kind {
	return kinds[slices.IndexFunc(kinds, func(k kind) bool { return k.name == name })]
}

func (p *play) suffer(in incident) {
	s := p.source
	// check needs a mirror that has recovered, so a hasty incident has none.
	check := func() {}
	switch in.kind {
	case "absence":
		end := p.beginAbsence(in.absence)
		p.write(10)
		end()
	case "long absence":
		p.missManyRevisions(in)
	case "timed absence":
		p.askByTime(in)
	case "gap":
		check = p.missCompaction(in)
	case "restore":
		check = p.restore(in)
	case "splice":
		check = p.splice()
	case "restored users":
		p.restoreUsers()
	case "rights":
		p.changeRights()
	case "own password":
		p.changeOwnPassword()
	case "regranted lease":
		p.regrantLease()
	case "purge":
		p.purge()
	case "defragmentation":
		p.defragment()
	case "alarm":
		p.raiseAlarm()
	case "failover":
		p.failOver()
	case "second cluster":
		p.meetSecondCluster()
	case "kill source":
		s.kill(s.members...)
		s.start(s.members...)
	case "kill member":
		m := p.pickMember()
		s.kill(m)
		p.write(10)
		if !in.isHasty {
			p.awaitKeys()
		}
		s.start(m)
	case "replace member":
		p.replaceMember(p.pickMember())
	case "renew source":
		// A new authority makes the old certificates as useless as expired ones.
		s.kill(s.members...)
		s.issueCertificates(s.authority.Folder)
		s.start(s.members...)
	case "renew mirror":
		p.renewMirror()
	default:
		p.t.Fatalf("unknown incident %q", in.kind)
	}
	if in.killsMirror {
		p.pause()
		p.mirror.kill()
		p.mirror.start()
	}
	check()
}

// askByTime checks that the history has the right version for a time that the mirror has seen, and none for one that it has
// missed.
func (p *play) askByTime(in incident) {
	s := p.source
	m := p.mirror
	s.put(settingsKey, configMap("settings", "seen"))
	p.record()
	seen := m.seenMoment(s)
	// A kill would otherwise cost the time since the last change.
	s.put(p.key(), p.value())
	p.awaitKeys()
	end := p.beginAbsence(in.absence)
	s.put(settingsKey, configMap("settings", "missed"))
	missed := nextMillisecond()
	// A time is only as exact as the polls of the source.
	<-clock.Real{}.After(3 * time.Second)
	s.put(settingsKey, configMap("settings", "later"))
	end()
	p.awaitKeys()
	m.requireSettings(seen, "seen")
	out, err := m.try("history", "manifests", "-n", "shop", "--at="+timeText(missed))
	require.Error(p.t, err, "the mirror answers for a time that it has missed: %s", out)
	require.Contains(p.t, out, unseenAnswer)
}

// purge checks that a value which was purged at the mirror stays away.
func (p *play) purge() {
	s := p.source
	leaked := s.leak()
	s.put(settingsKey, configMap("settings", "rotated"))
	hasEarlierCopies := len(p.awaitKeys().EarlierCopies) > 0
	require.Contains(p.t, p.mirror.versions(), leaked)
	out, err := p.mirror.try("history", "purge", settingsKey, "--yes")
	require.Equal(p.t, hasEarlierCopies, err != nil, out)
	require.Equal(p.t, hasEarlierCopies, strings.Contains(out, "is an earlier copy"), out)
	p.mirror.kill()
	p.write(3)
	p.mirror.start()
	p.awaitKeys()
	require.NotContains(p.t, p.mirror.versions(), leaked)
}

// pause lets a random time pass, so that the next kill meets the mirror at any step of its work.
func (p *play) pause() {
	<-clock.Real{}.After(time.Duration(p.rng.Int64N(int64(pick(p.rng, 300*time.Millisecond, 2*time.Second)))))
}

// beginAbsence keeps the mirror from the source until end is called.
func (p *play) beginAbsence(how string) (end func()) {
	switch how {
	case "kill":
		p.mirror.kill()
		return p.mirror.start
	case "stop":
		p.mirror.stop()
		return p.mirror.start
	default:
		p.source.cut(how == "silent cut")
		return p.source.heal
	}
}

// missCompaction compacts revisions that the mirror has not seen.
func (p *play) missCompaction(in incident) (check func()) {
	end := p.beginAbsence(in.absence)
	p.write(pick(p.rng, 0, 3, 30))
	missed := p.source.put(p.key(), p.value())
	p.source.put(p.key(), p.value())
	p.write(pick(p.rng, 0, 1, 5))
	p.source.compact(p.timeline().last)
	p.write(pick(p.rng, 0, 5))
	end()
	return func() {
		if in.isHasty {
			return
		}
		st := p.awaitKeys()
		isReported := slices.ContainsFunc(st.Gaps, func(g *migrationpb.Gap) bool { return g.From < missed && missed < g.To })
		require.True(p.t, isReported, "no gap has revision %d: %v", missed, st)
		p.gaps++
		p.mirror.awaitMetric("pebbledash_mirror_gaps", func(n float64) bool { return n == float64(len(st.Gaps)) })
	}
}

// pickMember mostly returns the first member, which the mirror follows. It waits until the mirror knows another.
func (p *play) pickMember() *server.Server {
	s := p.source
	picked := pick(p.rng, s.members[0], pick(p.rng, s.members...))
	await(p.t, "the mirror to learn the source's members", func(context.Context) error {
		notes, err := os.ReadFile(filepath.Join(p.mirror.dir, "MIRROR"))
		isKnown := func(m *server.Server) bool { return strings.Contains(string(notes), strconv.Quote(s.links[m].url)) }
		if err == nil && !slices.ContainsFunc(s.members.Without(picked), isKnown) {
			return fmt.Errorf("its notes are %s", notes)
		}
		return err
	})
	return picked
}

// replaceMember gives the new member other URLs.
func (p *play) replaceMember(old *server.Server) {
	s := p.source
	s.kill(old)
	s.members = s.members.Without(old)
	fresh := s.newMember()
	ctx, cancel := context.WithTimeout(p.t.Context(), hangTimeout)
	defer cancel()
	admin := etcdclient.Admin{s.client.ActiveConnection()}
	require.NoError(p.t, admin.Remove(ctx, old.PeerURL()))
	require.NoError(p.t, admin.Add(ctx, fresh.PeerURL(), false))
	s.members = append(s.members, fresh)
	s.members.SetInitialCluster()
	fresh.AddArgs("--initial-cluster-state=existing")
	s.start(fresh)
	p.hasNewMembers = true
}

// renewMirror replaces the certificate with which the mirror serves, and waits until it is in use.
func (p *play) renewMirror() {
	name := fmt.Sprint("renewed-", p.rng.Uint32())
	require.NoError(p.t, p.authority.Issue("server", name, "127.0.0.1"))
	await(p.t, "the renewed certificate", func(ctx context.Context) error {
		conn, err := (&tls.Dialer{Config: p.mirror.tls}).DialContext(ctx, "tcp", strings.TrimPrefix(p.mirror.clientURL, "https://"))
		if err != nil {
			return err
		}
		defer conn.Close()
		if conn.(*tls.Conn).ConnectionState().PeerCertificates[0].Subject.CommonName != name {
			return errors.New("the mirror serves with its old certificate")
		}
		return nil
	})
}
