package mirror

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// divert makes all addresses of the source lead to a URL, until end is called.
func (s *source) divert(url string) (end func()) {
	for _, l := range s.links {
		l.divert(url)
	}
	return func() {
		for _, l := range s.links {
			l.divert("")
		}
	}
}

// startBalancer returns the URL of a balancer that looks like the source, and leads to the mirror.
func (p *play) startBalancer() string {
	listener, err := ports.Listen()
	require.NoError(p.t, err)
	p.t.Cleanup(func() { _ = listener.Close() })
	if a := p.source.authority; a != nil {
		pair, err := a.KeyPair("server", "127.0.0.1")
		require.NoError(p.t, err)
		listener = tls.NewListener(listener, &tls.Config{Certificates: []tls.Certificate{pair}, NextProtos: []string{"h2"}})
	}
	config := p.mirror.tls.Clone()
	config.NextProtos = []string{"h2"}
	forward := func(from, to net.Conn) {
		_, _ = io.Copy(to, from)
		_ = to.Close()
	}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			mirror, err := tls.Dial("tcp", strings.TrimPrefix(p.mirror.clientURL, "https://"), config)
			if err != nil {
				_ = client.Close()
				continue
			}
			go forward(client, mirror)
			go forward(mirror, client)
		}
	}()
	return "http://" + listener.Addr().String()
}

// checkKeepsCopy waits for the status, and checks that the mirror serves what it had.
func (p *play) checkKeepsCopy(before status, what string, isWanted func(status) bool) {
	p.t.Helper()
	p.mirror.awaitStatus(what, func(st status) bool {
		require.Equal(p.t, before.EarlierCopies, st.EarlierCopies, "the mirror has given up its copy")
		return isWanted(st)
	})
	keys, err := readKeys(p.t.Context(), p.mirror.client, 0)
	require.NoError(p.t, err)
	require.True(p.t, slices.ContainsFunc(p.timelines, func(l *timeline) bool { return l.has(before.Revision, keys) }), "the copy has changed: %s", keys)
	p.stops++
}

// failOver moves the source's addresses to the mirror, and back.
func (p *play) failOver() {
	before := p.awaitKeys()
	end := p.source.divert(p.startBalancer())
	p.checkKeepsCopy(before, "the mirror to meet itself", func(st status) bool { return strings.Contains(st.Problem, "this mirror itself") })
	p.mirror.run("mirror", "promote", "--dry-run")
	p.write(3)
	end()
}

// meetSecondCluster lets another cluster answer at the source's addresses for a while.
func (p *play) meetSecondCluster() {
	s := p.source
	before := p.awaitKeys()
	cfg := s.sourceConfig
	cfg.hasThreeMembers = false
	cfg.hasProxy = false
	cfg.sharedAuthority = s.authority
	other := startSource(p.t, cfg)
	other.put("other", "1")
	if cfg.hasAuth {
		other.setRootPassword("another") // Its refusal must not make the mirror refuse its clients.
	}
	end := s.divert(other.members[0].Endpoint())
	p.checkKeepsCopy(before, "the mirror to stop", func(st status) bool { return st.State == stopped })
	p.write(3)
	end()
	p.awaitKeys()
	other.kill(other.members...)
}

// Another cluster at an address that the source only advertises is nobody's business.
func TestIgnoresClusterAtAdvertisedAddress(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	s.put("kept", "1")
	m := newMirror(t, nil, "--from="+s.members[0].Endpoint())
	m.start()
	m.awaitInStep(s)
	s.divert(startSource(t, sourceConfig{}).members[0].Endpoint())
	s.kill(s.members...)
	await(t, "a look at the advertised address", func(context.Context) error {
		if s.connections() == 0 {
			return io.ErrNoProgress
		}
		return nil
	})
	m.awaitStatus("silence", func(st status) bool {
		return st.State == waiting && strings.Contains(st.Problem, "has not answered since")
	})
	m.run("mirror", "promote", "--dry-run")
	s.start(s.members...)
	s.put("kept", "2")
	require.Empty(t, m.awaitInStep(s).EarlierCopies)
}

func TestRefusesTwoClusters(t *testing.T) {
	begin(t)
	var urls []string
	for _, cfg := range []sourceConfig{{}, {hasAuth: true}} {
		urls = append(urls, startSource(t, cfg).members[0].Endpoint())
	}
	from := "--from=" + strings.Join(urls, ",")
	m := newMirror(t, nil, from)
	to := "--to=" + server.Run(t, server.Config{Binary: target.Path}).Endpoint()
	dir := "--work-dir=" + t.TempDir()
	for _, args := range [][]string{m.commandLine(), {"migrate", from, to, dir}, {"migrate", "finish", from, to, dir}} {
		require.Regexp(t, "different clusters: "+urls[0]+".*"+urls[1], checkExits(t, args...))
	}
	require.NoDirExists(t, m.dir)
}
