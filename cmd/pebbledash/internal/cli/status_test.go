package cli

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// statusAt runs "status" against one endpoint, and returns all its output.
func statusAt(t *testing.T, wantCode int, endpoint string, flags ...string) string {
	t.Helper()
	code, stdout, stderr := runMain(t, nil, append([]string{"status", "--endpoints=" + endpoint}, flags...)...)
	require.Equal(t, wantCode, code, "%s%s", stdout, stderr)
	return stdout + stderr
}

func TestStatusWhileMembersFail(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	c := server.RunCluster(t, server.Config{Binary: server.PebbledashOnly(t).Path, Args: []string{"--control-plane-quota-bytes=8Mi"}}, 3)
	at := c[0].Endpoint()
	require.Regexp(t, `(?s)m1 .* ready .*m3 .* ready .*store: .* of 2.0 GiB.*control plane /registry: .* of 8.0 MiB.*`+
		`held writes: .*last backup: +none seen.*none has served a backup.*Any one member may be stopped`, statusAt(t, 0, at, "--wait"))

	require.NoError(t, c[2].Kill())
	require.Regexp(t, "stop no member: .*m3: no", statusAt(t, exitFailed, at, "--wait=0"))
	statusAt(t, exitFailed, at)
	require.NoError(t, c[2].StartAsync())
	var v checkup.Verdict
	require.NoError(t, json.NewDecoder(strings.NewReader(statusAt(t, 0, c[2].Endpoint(), "--wait", "-w", "json"))).Decode(&v))
	require.True(t, v.MayStopOne)
	require.NotEmpty(t, v.Members[2].Release)

	require.NoError(t, c[1:].Kill())
	require.Regexp(t, `(?s)m1 .* not ready.*IT REACHES\nm1 .*urgent: +m1: `, statusAt(t, exitFailed, at))

	require.NoError(t, c[0].Kill())
	require.Contains(t, statusAt(t, exitFailed, at), "the connection is refused")
}

func TestStatusBesideLastRelease(t *testing.T) {
	c := server.RunCluster(t, server.Config{Binary: server.PreviousRelease(t)}, 3)
	at := c[0].Endpoint()
	require.Regexp(t, "(?s)older release, or etcd.*Any one member may be stopped", statusAt(t, 0, at, "--wait"))
	_, err := c[2].Stop()
	require.NoError(t, err)
	require.Contains(t, statusAt(t, exitFailed, at, "--wait=0"), "m3: no answer")
	c[2].Config().Binary = server.PebbledashOnly(t).Path
	require.NoError(t, c[2].Restart(t.Context()))
	require.Regexp(t, "(?s)as m3 sees it.*m1 runs an older release.*Any one member may be stopped", statusAt(t, 0, at, "--wait"))
}

func TestStatusOfMirror(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a mirror")
	}
	program := server.PebbledashOnly(t).Path
	source := server.Run(t, server.Config{Binary: program})
	urls, err := server.FreeURLs(3)
	require.NoError(t, err)
	server.RunProgram(t, exec.Command(program, "mirror", "--from="+source.Endpoint(), "--data-dir="+t.TempDir(), "--listen-client-urls="+urls[0],
		"--listen-peer-urls="+urls[1], "--listen-operators-urls="+urls[2]), filepath.Join(t.TempDir(), "log"))
	require.Regexp(t, "mirror: +in step, .* behind "+source.Endpoint(), statusAt(t, 0, urls[0], "--wait"))
}

// A learner refuses nearly all calls, but must tell why the cluster is not ready.
func TestStatusAtLearner(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	c := server.PrepareCluster(t, server.Config{Binary: server.PebbledashOnly(t).Path}, 2)
	c[:1].SetInitialCluster()
	require.NoError(t, c[:1].Start(t.Context()))
	conn, _, err := dial.One(t.Context(), dial.Config{DialTimeout: time.Minute}, c[0].Endpoint())
	require.NoError(t, err)
	defer conn.Close()
	_, err = pb.NewClusterClient(conn).MemberAdd(t.Context(), &pb.MemberAddRequest{PeerURLs: []string{c[1].PeerURL()}, IsLearner: true})
	require.NoError(t, err)
	c[1].AddArgs("--initial-cluster-state=existing")
	require.NoError(t, c[1].Restart(t.Context()))
	require.Regexp(t, "(?s)m2 .* learner +not ready.*as m2 sees it.*m2: The member is a learner", statusAt(t, exitFailed, c[1].Endpoint()))

	code, _, stderr := runMain(t, nil, "members", "retire", "m2", "--endpoints="+c[1].Endpoint())
	require.Equal(t, exitFailed, code)
	require.Contains(t, stderr, "name one that has with --endpoints")
}

// A member that waits for its repair answers only probes.
func TestStatusDuringRepair(t *testing.T) {
	member := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "[-]linearizable_read failed: it waits\n[-]repair failed: start the\x1b other members\n", http.StatusServiceUnavailable)
	}))
	defer member.Close()
	out := statusAt(t, exitFailed, member.URL)
	require.Regexp(t, "serves no clients: start the.* other members", out)
	require.NotContains(t, out, "\x1b")
}

func TestStatusRefusesBadInput(t *testing.T) {
	const at = "127.0.0.1:1"
	require.Contains(t, statusAt(t, exitUsage, at, "--wait", "5m"), "--wait=5m")
	require.Contains(t, statusAt(t, exitUsage, at, "--wait=-1s"), "negative")
	require.Contains(t, statusAt(t, exitFailed, "ftp://"+at, "--wait"), "unsupported scheme")
}
