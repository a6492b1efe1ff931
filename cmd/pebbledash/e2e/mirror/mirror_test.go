package mirror

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/pemfile"
	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

// A mirror is the command line of "pebbledash mirror", and its process.
type mirror struct {
	t                                          *testing.T
	program                                    string
	dir, logPath                               string
	clientURL, peerURL, metricsURL, consoleURL string
	// args has the flags other than the directory and the URLs. env has further variables.
	args, env []string
	// launcher, if set, is a command that replaces itself with its further arguments.
	launcher []string
	// clientFlags let a command use the mirror.
	clientFlags []string
	tls         *tls.Config
	client      *clientv3.Client
	process     *subprocess.Process
}

// newMirror returns a mirror that is not running. It serves with the authority's server.crt, or without TLS if a is nil.
func newMirror(t *testing.T, a *certs.Authority, args ...string) *mirror {
	t.Helper()
	scheme := "http"
	m := &mirror{t: t, program: target.Path, dir: filepath.Join(t.TempDir(), "mirror"), args: slices.Clone(args)}
	if a != nil {
		scheme = "https"
		var err error
		m.tls, err = pemfile.LoadClientTLS("", a.Path("ca.crt"), a.Path("client.crt"), a.Path("client.key"))
		require.NoError(t, err)
		m.args = append(m.args, "--cert-file="+a.Path("server.crt"), "--key-file="+a.Path("server.key"))
		m.clientFlags = []string{"--cacert=" + a.Path("ca.crt"), "--cert=" + a.Path("client.crt"), "--key=" + a.Path("client.key")}
	}
	m.clientURL = freeURL(t, scheme)
	m.consoleURL = freeURL(t, scheme)
	m.peerURL = freeURL(t, "http")
	m.metricsURL = freeURL(t, "http")
	m.clientFlags = append(m.clientFlags, "--endpoints="+m.clientURL)
	m.client = etcdclient.New(t, clientv3.Config{TLS: m.tls, DialOptions: []grpc.DialOption{etcdclient.QuickReconnect()}}, m.clientURL)

	log, err := os.CreateTemp(t.ArtifactDir(), "mirror-*.log")
	require.NoError(t, err)
	require.NoError(t, log.Close())
	m.logPath = log.Name()
	t.Cleanup(func() {
		require.NoError(t, m.process.Kill())
		if t.Failed() {
			t.Logf("end of the mirror's log:\n%s", subprocess.LogTail(m.logPath))
		}
	})
	return m
}

// startMirror starts a mirror of the source, which serves with the source's certificates.
func startMirror(s *source, args ...string) *mirror {
	m := newMirror(s.t, s.authority, append(s.fromFlags(s.members...), args...)...)
	m.start()
	return m
}

func (m *mirror) commandLine() []string {
	words := []string{
		"mirror", "--data-dir=" + m.dir, "--listen-client-urls=" + m.clientURL,
		"--listen-metrics-urls=" + m.metricsURL, "--listen-operators-urls=" + m.consoleURL,
	}
	if m.peerURL != "" {
		words = append(words, "--listen-peer-urls="+m.peerURL)
	}
	return append(words, m.args...)
}

// start does not wait until the mirror serves.
func (m *mirror) start() {
	words := slices.Concat(m.launcher, []string{m.program}, m.commandLine())
	cmd := exec.Command(words[0], words[1:]...)
	cmd.Env = append(os.Environ(), m.env...)
	var err error
	m.process, err = subprocess.Start("the mirror", cmd, m.logPath)
	require.NoError(m.t, err)
}

func (m *mirror) kill() {
	require.NoError(m.t, m.process.CheckRunning())
	require.NoError(m.t, m.process.Kill())
	m.process = nil
}

func (m *mirror) stop() {
	require.NoError(m.t, m.process.CheckRunning())
	require.NoError(m.t, m.process.Stop(hangTimeout))
	m.process = nil
}

func (m *mirror) log() string {
	text, err := os.ReadFile(m.logPath)
	require.NoError(m.t, err)
	return string(text)
}

// logIn makes the client and the commands use root's password.
func (m *mirror) logIn() {
	await(m.t, "the source's password to work", func(ctx context.Context) error {
		return errorOf(m.client.Authenticate(ctx, "root", password))
	})
	m.client = etcdclient.New(m.t, clientv3.Config{Username: "root", Password: password}, m.clientURL)
	if flag := "--user=root:" + password; !slices.Contains(m.clientFlags, flag) {
		m.clientFlags = append(m.clientFlags, flag)
	}
}

// try runs a command of the program against the mirror.
func (m *mirror) try(args ...string) (string, error) {
	m.t.Helper()
	return try(m.t, target.Path, slices.Concat(args, m.clientFlags)...)
}

func (m *mirror) run(args ...string) string {
	m.t.Helper()
	return run(m.t, target.Path, slices.Concat(args, m.clientFlags)...)
}

// status is the answer behind "pebbledash mirror status". The tests call the service, because they ask often.
type status = *migrationpb.StandbyStatus

const (
	waiting  = migrationpb.StandbyStatus_WAITING
	inStep   = migrationpb.StandbyStatus_IN_STEP
	differs  = migrationpb.StandbyStatus_DIFFERS
	ended    = migrationpb.StandbyStatus_ENDED
	stopped  = migrationpb.StandbyStatus_STOPPED
	promoted = migrationpb.StandbyStatus_PROMOTED
)

// status fails the test if the process has exited.
func (m *mirror) status(ctx context.Context) (status, error) {
	m.t.Helper()
	require.NoError(m.t, m.process.CheckRunning())
	return migrationpb.NewStandbyClient(m.client.ActiveConnection()).Status(ctx, &migrationpb.StandbyStatusRequest{})
}

func (m *mirror) awaitStatus(what string, isWanted func(status) bool) (st status) {
	m.t.Helper()
	await(m.t, what, func(ctx context.Context) (err error) {
		if st, err = m.status(ctx); err == nil && !isWanted(st) {
			return fmt.Errorf("the status is %v", st)
		}
		return err
	})
	return st
}

func (m *mirror) awaitState(state migrationpb.StandbyStatus_State) status {
	m.t.Helper()
	return m.awaitStatus(state.String(), func(st status) bool { return st.State == state })
}

// awaitInStep waits until the mirror has everything that the source has.
func (m *mirror) awaitInStep(s *source) status {
	m.t.Helper()
	revision := s.revision()
	st := m.awaitStatus("the mirror to be in step", func(st status) bool { return st.State == inStep && st.Revision >= revision })
	await(m.t, "equal contents", func(ctx context.Context) error { return checkSameContents(ctx, s.client, m.client) })
	return st
}

func (m *mirror) awaitCompacted(revision int64) {
	m.t.Helper()
	await(m.t, "a compaction at the mirror", func(ctx context.Context) error {
		_, err := readKeys(ctx, m.client, revision-1)
		if errors.Is(err, rpctypes.ErrCompacted) {
			return nil
		}
		return cmp.Or(err, fmt.Errorf("revision %d is readable", revision-1))
	})
}

// reset waits until the mirror has stopped, and begins a new copy. It returns the directory of the earlier one.
func (m *mirror) reset() string {
	m.t.Helper()
	before := m.awaitState(stopped)
	m.run("mirror", "reset", "--yes")
	copies := m.awaitStatus("an earlier copy", func(st status) bool { return len(st.EarlierCopies) > len(before.EarlierCopies) }).EarlierCopies
	require.ElementsMatch(m.t, before.EarlierCopies, copies[:len(copies)-1])
	return copies[len(copies)-1]
}

func (m *mirror) metric(ctx context.Context, name string) (float64, error) {
	return readMetric(ctx, nil, m.metricsURL, name)
}

// readMetric returns the value of a metric without labels.
func readMetric(ctx context.Context, config *tls.Config, url, name string) (float64, error) {
	page, err := server.Fetch(ctx, config, url+"/metrics")
	if err != nil {
		return 0, err
	}
	match := regexp.MustCompile(`(?m)^` + name + ` (\S+)$`).FindStringSubmatch(page)
	if match == nil {
		return 0, fmt.Errorf("there is no metric %s", name)
	}
	return strconv.ParseFloat(match[1], 64)
}

func (m *mirror) awaitMetric(name string, isWanted func(float64) bool) {
	m.t.Helper()
	await(m.t, name, func(ctx context.Context) error {
		require.NoError(m.t, m.process.CheckRunning())
		value, err := m.metric(ctx, name)
		if err == nil && !isWanted(value) {
			return fmt.Errorf("its value is %v", value)
		}
		return err
	})
}
