package mishaps

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

const (
	// patience is how long an operator waits for a change before the next step. No check depends on it.
	patience = 4 * time.Second
	// hangTimeout bounds the wait for something that must happen.
	hangTimeout  = 90 * time.Second
	pollInterval = 300 * time.Millisecond
)

// content describes a volume.
type content struct {
	// keys holds the keys that its member has last served.
	keys []string
	// era counts the decisions to give up the cluster's past: a restore, a new token or a forced start. It is 0 without data.
	era int
}

// A host has one volume, with the folders data/ and perhaps wal/, and runs at most one member.
type host struct {
	name, volume, client, peer, metrics string
	// dataDir and walDir are the member's flags. walDir may be empty.
	dataDir, walDir string
	// launcher holds the words that precede the program in each command.
	launcher []string
	content
	program, cluster, state, token string
	// flags holds further flags, and mistake a wrong one.
	flags, mistake []string
	// isWanted is set while the member is meant to run. A supervisor then restarts it.
	isWanted bool
	process  *subprocess.Process
	// logPath is the log of the last process.
	logPath string
	// copied describes the last copy of the volume.
	copied content
}

// A site is a cluster of either program, with one spare host.
type site struct {
	t *testing.T
	// dir holds everything. The members can reach only its folder volumes/.
	dir       string
	isEtcd    bool
	hasWALDir bool
	hosts     []*host
	// founders holds the initial members.
	founders []*host
	acked    []string
	// saved holds the keys of the snapshot.
	saved   []string
	era     int
	counter int
	// refusal holds the words with which the last forced start has ended.
	refusal string
}

func newSite(t *testing.T, program *server.Binary, size int, hasWALDir bool) *site {
	t.Helper()
	s := prepareSite(t, program, size, hasWALDir)
	s.startWanted()
	s.awaitAll()
	return s
}

// prepareSite is like newSite, but starts no member.
func prepareSite(t *testing.T, program *server.Binary, size int, hasWALDir bool) *site {
	t.Helper()
	s := &site{t: t, dir: t.TempDir(), isEtcd: program.Target == server.Etcd, hasWALDir: hasWALDir, era: 1}
	for i := range size + 1 {
		urls, err := server.FreeURLs(3)
		require.NoError(t, err)
		h := &host{name: fmt.Sprint("m", i), client: urls[0], peer: urls[1], metrics: urls[2], program: program.Path, token: "first"}
		h.volume = filepath.Join(s.dir, "volumes", h.name)
		h.dataDir = h.volume + "/data"
		if hasWALDir {
			h.walDir = h.volume + "/wal"
		}
		require.NoError(t, os.MkdirAll(h.volume, 0o700))
		s.hosts = append(s.hosts, h)
	}
	s.founders = s.hosts[:size]
	t.Cleanup(func() {
		s.kill(s.hosts...)
		for _, h := range s.hosts {
			if t.Failed() && h.process != nil && !s.isEtcd {
				t.Logf("%s:\n%s", h.name, h.complaints())
			}
		}
	})
	s.configure("new", s.founders, s.founders...)
	return s
}

// configure gives hosts the flags of a cluster with the given members.
func (s *site) configure(state string, members []*host, some ...*host) {
	var pairs []string
	for _, h := range members {
		pairs = append(pairs, h.name+"="+h.peer)
	}
	for _, h := range some {
		h.cluster = strings.Join(pairs, ",")
		h.state = state
		h.mistake = nil
		h.isWanted = true
	}
}

func (s *site) unique(prefix string) string {
	s.counter++
	return fmt.Sprint(prefix, s.counter)
}

// identityFlags returns the flags that a member and a restore share.
func (s *site) identityFlags(h *host) []string {
	flags := []string{
		"--name=" + h.name, "--data-dir=" + h.dataDir, "--initial-advertise-peer-urls=" + h.peer,
		"--initial-cluster=" + h.cluster, "--initial-cluster-token=" + h.token,
	}
	if h.walDir != "" {
		flags = append(flags, "--wal-dir="+h.walDir)
	}
	return flags
}

// memberFlags returns all flags of a member.
func (s *site) memberFlags(h *host) []string {
	return slices.Concat(s.identityFlags(h), []string{
		"--listen-client-urls=" + h.client, "--advertise-client-urls=" + h.client, "--listen-peer-urls=" + h.peer,
		"--listen-metrics-urls=" + h.metrics, "--initial-cluster-state=" + h.state, "--election-timeout=500",
	}, h.flags, h.mistake)
}

func (s *site) start(h *host, more ...string) {
	flags := append(s.memberFlags(h), more...)
	h.logPath = filepath.Join(s.dir, s.unique(h.name+".log."))
	var err error
	h.process, err = subprocess.Start(h.name, h.command(flags...), h.logPath)
	require.NoError(s.t, err)
}

func (h *host) command(args ...string) *exec.Cmd {
	words := slices.Concat(h.launcher, []string{h.program}, args)
	return exec.Command(words[0], words[1:]...)
}

func (h *host) isRunning() bool { return h.process != nil && h.process.CheckRunning() == nil }

func (s *site) wanted() []*host {
	return slices.DeleteFunc(slices.Clone(s.hosts), func(h *host) bool { return !h.isWanted })
}

func (s *site) startWanted() {
	for _, h := range s.wanted() {
		if !h.isRunning() {
			s.start(h)
		}
	}
}

func (s *site) stop(some ...*host) {
	for _, h := range some {
		if s.isEtcd {
			_ = h.process.Stop(patience) // It hangs without a quorum.
		} else {
			require.NoError(s.t, h.process.Stop(hangTimeout))
		}
	}
}

func (s *site) kill(some ...*host) {
	for _, h := range some {
		require.NoError(s.t, h.process.Kill())
	}
}

func (s *site) run(program string, args ...string) {
	out, err := exec.CommandContext(s.t.Context(), program, args...).CombinedOutput()
	require.NoError(s.t, err, "%s %v: %s", program, args, out)
}

// call calls fn with a client of a member.
func (s *site) call(h *host, fn func(context.Context, *clientv3.Client) error) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), patience)
	defer cancel()
	client := etcdclient.New(s.t, clientv3.Config{}, h.client)
	defer client.Close()
	return fn(ctx, client)
}

// serving returns the keys of each member that is ready, and answers a linearizable read.
func (s *site) serving() map[*host][]string {
	all := map[*host][]string{}
	for _, h := range s.wanted() {
		ctx, cancel := context.WithTimeout(s.t.Context(), time.Second)
		_, err := server.Fetch(ctx, nil, h.metrics+"/readyz")
		cancel()
		if err != nil {
			continue
		}
		if keys := s.read(h); keys != nil {
			all[h] = keys
		}
	}
	return all
}

// read returns the keys that a linearizable read of a member finds, or nil if that fails.
func (s *site) read(h *host) (keys []string) {
	_ = s.call(h, func(ctx context.Context, c *clientv3.Client) error {
		got, err := c.Get(ctx, "/", clientv3.WithPrefix(), clientv3.WithKeysOnly())
		if err == nil {
			keys = []string{}
			for _, kv := range got.Kvs {
				keys = append(keys, string(kv.Key))
			}
		}
		return err
	})
	return keys
}

// fullest returns the member that serves the most keys, or nil.
func (s *site) fullest() (best *host) {
	all := s.serving()
	for _, h := range s.hosts {
		if keys, ok := all[h]; ok && (best == nil || len(keys) > len(all[best])) {
			best = h
		}
	}
	return best
}

// within reports whether ok returns true before the time is over.
func within(limit time.Duration, ok func() bool) bool {
	c := clock.Real{}
	for began := c.Now(); !ok(); <-c.After(pollInterval) {
		if c.Since(began) > limit {
			return false
		}
	}
	return true
}

func (s *site) awaitAll() {
	s.t.Helper()
	require.True(s.t, within(hangTimeout, func() bool { return len(s.serving()) == len(s.wanted()) }), "a member does not serve")
}

// settle starts the wanted members, and waits a while for each to serve or to exit. One that exits is started once more.
func (s *site) settle(limit time.Duration) {
	for range 2 {
		s.startWanted()
		within(limit, func() bool {
			all := s.serving()
			return !slices.ContainsFunc(s.wanted(), func(h *host) bool { return h.isRunning() && all[h] == nil })
		})
		if !slices.ContainsFunc(s.wanted(), func(h *host) bool { return !h.isRunning() }) {
			return
		}
	}
}

// write puts a new key into several groups, if a member serves, and notes what the volumes hold.
func (s *site) write() {
	if h := s.fullest(); h != nil {
		_ = s.call(h, func(ctx context.Context, c *clientv3.Client) error {
			for _, prefix := range []string{"/registry/pods/a/", "/registry/leases/a/", "/registry/secrets/a/"} {
				key := s.unique(prefix)
				if _, err := c.Put(ctx, key, strings.Repeat(key, 50)); err != nil {
					return err
				}
				s.acked = append(s.acked, key)
			}
			return nil
		})
	}
	for h, keys := range s.serving() {
		if h.mistake == nil {
			h.content = content{keys, s.era}
		}
	}
}

// servesRightData reports whether a member serves every key that the volumes of the newest era hold.
func (s *site) servesRightData() bool {
	var want content
	for _, h := range s.wanted() {
		if h.era > want.era {
			want = content{era: h.era}
		}
		if h.era == want.era {
			want.keys = append(want.keys, h.keys...)
		}
	}
	for _, keys := range s.serving() {
		if want.era > 0 && len(without(want.keys, keys)) == 0 {
			return true
		}
	}
	return false
}

func without(all, some []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(key string) bool { return slices.Contains(some, key) })
}

// complaints returns the last warnings and errors of a member since it last started, or was last ready.
func (h *host) complaints() string {
	log, _ := os.ReadFile(h.logPath)
	var lines []string
	for line := range strings.Lines(string(log)) {
		switch {
		case strings.Contains(line, `"msg":"starting"`), strings.Contains(line, "ready to serve client requests"):
			lines = nil
		case isComplaint(line):
			lines = append(lines, line)
		}
	}
	return strings.Join(lines[max(0, len(lines)-12):], "")
}

func isComplaint(line string) bool {
	if strings.Contains(line, "found no member data") || strings.Contains(line, `"msg":"configuration"`) || strings.Contains(line, "a health check failed") {
		return false
	}
	return !strings.Contains(line, `"level":"info"`) || strings.Contains(line, `"msg":"waiting for`)
}
