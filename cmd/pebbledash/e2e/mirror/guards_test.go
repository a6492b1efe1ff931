package mirror

import (
	"context"
	"crypto/tls"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// listFiles returns the modes of all that is in the directory, by path.
func listFiles(t *testing.T, dir string) map[string]fs.FileMode {
	t.Helper()
	modes := map[string]fs.FileMode{}
	require.NoError(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := entry.Info()
		if err == nil {
			modes[path] = info.Mode()
		}
		return err
	}))
	return modes
}

// checkExits runs a mirror that must refuse to work, and returns its output.
func checkExits(t *testing.T, args ...string) string {
	t.Helper()
	out, err := try(t, target.Path, args...)
	var exit *exec.ExitError
	require.ErrorAs(t, err, &exit)
	require.NotContains(t, out, "panic")
	return out
}

func TestLeavesOtherDirectoriesAlone(t *testing.T) {
	begin(t)
	for name, cfg := range map[string]sourceConfig{"etcd": {}, "member": {isPebbledash: true}} {
		t.Run(name, func(t *testing.T) {
			s := startSource(t, cfg)
			s.put("kept", "1")
			dir := s.members[0].DataDir()
			m := newMirror(t, nil, s.fromFlags(s.members...)...)
			walDir := filepath.Join(t.TempDir(), "wal")
			m.env = []string{
				"ETCD_DATA_DIR=" + dir, "ETCD_WAL_DIR=" + walDir, "ETCD_NAME=m1", "ETCD_INITIAL_CLUSTER_STATE=existing",
				"ETCD_INITIAL_CLUSTER=m1=" + s.members[0].PeerURL(), "ETCD_CONFIG_FILE=" + filepath.Join(dir, "missing.yaml"),
			}
			m.start()
			m.awaitInStep(s)
			require.Contains(t, m.log(), "ETCD_DATA_DIR")
			require.NoDirExists(t, walDir)
			m.stop()
			s.checkOnlyRead()

			files := listFiles(t, dir)
			cmd := exec.CommandContext(t.Context(), target.Path, append([]string{"mirror"}, m.commandLine()[2:]...)...)
			cmd.Env = append(os.Environ(), m.env...)
			out, err := cmd.CombinedOutput()
			require.Error(t, err)
			require.Contains(t, string(out), "--data-dir")
			m.dir = dir
			require.Contains(t, checkExits(t, m.commandLine()...), dir)
			require.Equal(t, files, listFiles(t, dir))
		})
	}
}

// checkRefusesWrites tries each kind of change that a client can ask for.
func checkRefusesWrites(t *testing.T, m *mirror) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	c := m.client
	for name, err := range map[string]error{
		"put":         errorOf(c.Put(ctx, "key", "value")),
		"delete":      errorOf(c.Delete(ctx, "kept")),
		"transaction": errorOf(c.Txn(ctx).Then(clientv3.OpPut("key", "value")).Commit()),
		"compact":     errorOf(c.Compact(ctx, 1)),
		"grant":       errorOf(c.Grant(ctx, 3600)),
		"revoke":      errorOf(c.Revoke(ctx, 1)),
		"user add":    errorOf(c.UserAdd(ctx, "alice", password)),
		"role add":    errorOf(c.RoleAdd(ctx, "readers")),
		"member add":  errorOf(c.MemberAdd(ctx, []string{freeURL(t, "http")})),
		"learner add": errorOf(c.MemberAddAsLearner(ctx, []string{freeURL(t, "http")})),
		"abort":       errorOf(try(t, target.Path, "migrate", "abort", "--to="+m.clientURL)),
	} {
		require.ErrorContains(t, err, "mirror", name)
	}
}

func TestRefusesWrites(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	s.grant(1, 3600)
	s.put("kept", "1", clientv3.WithLease(1))
	s.cut(false)
	m := startMirror(s)
	// The client waits for the port, so this is the first request that the mirror serves.
	require.ErrorContains(t, errorOf(m.client.Put(t.Context(), "key", "value")), "mirror")
	checkRefusesWrites(t, m)
	s.heal()
	m.awaitInStep(s)
	checkRefusesWrites(t, m)
	require.NoError(t, checkSameContents(t.Context(), s.client, m.client))
}

const (
	secretKey  = "/registry/configmaps/shop/private"
	secretText = "for-no-stranger"
)

// checkStrangerReadsNothing asks for the secret at every port. config is nil for a stranger without TLS.
func checkStrangerReadsNothing(t *testing.T, m *mirror, config *tls.Config) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	for _, url := range []string{m.clientURL, m.peerURL, m.metricsURL, m.consoleURL} {
		_, address, _ := strings.Cut(url, "://")
		url = "http://" + address
		if config != nil {
			url = "https://" + address
		}
		conn := etcdclient.Connect(t, config, url)[0]
		require.Error(t, errorOf(pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte(secretKey)})), url)
		snapshot, err := pb.NewMaintenanceClient(conn).Snapshot(ctx, &pb.SnapshotRequest{})
		if err == nil {
			_, err = snapshot.Recv()
		}
		require.Error(t, err, url)
		for _, page := range secretPages {
			_, body, _ := server.Get(ctx, config, url+page)
			require.NotContains(t, body, secretText, url+page)
		}
		for _, page := range []string{"/flagz", "/debug/vars", "/metrics"} {
			_, body, _ := server.Get(ctx, config, url+page)
			require.NotContains(t, body, "root:"+password, url+page)
		}
	}
	// The peer port knows no users, so it must not answer at all.
	require.Error(t, errorOf(server.Fetch(ctx, nil, m.peerURL+"/members")))
	require.Error(t, errorOf(server.Fetch(ctx, nil, m.peerURL+"/version")))
}

// secretPages show the secret at the console's port.
var secretPages = []string{"/apis/pebbledash.github.io/v1alpha1/namespaces/shop/objectversions"}

func TestDemandsCertificates(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasTLS: true})
	s.put(secretKey, configMap("private", secretText))
	m := startMirror(s)
	m.awaitInStep(s)
	for _, page := range secretPages {
		code, body, err := server.Get(t.Context(), m.tls, m.consoleURL+page)
		require.NoError(t, err)
		require.Equal(t, http.StatusOK, code, body)
		require.Contains(t, body, secretText)
	}

	other, err := certs.New(t.TempDir(), "source")
	require.NoError(t, err)
	foreign, err := other.Client("root")
	require.NoError(t, err)
	foreign.RootCAs = m.tls.RootCAs
	for _, config := range []*tls.Config{nil, s.authority.Anonymous(), foreign} {
		checkStrangerReadsNothing(t, m, config)
	}

	m.stop()
	for path, mode := range listFiles(t, m.dir) {
		require.Zero(t, mode.Perm()&0o077, "%s has the mode %v", path, mode)
	}
	plain := newMirror(t, nil, s.fromFlags(s.members...)...)
	require.Contains(t, checkExits(t, plain.commandLine()...), "--client-cert-auth=false")
}

func TestDemandsPassword(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasAuth: true})
	s.put(secretKey, configMap("private", secretText))
	m := startMirror(s)
	// Users must arrive before keys.
	await(t, "a stranger to be refused", func(ctx context.Context) error {
		r, err := m.client.Get(ctx, secretKey)
		if err == nil {
			require.Empty(t, r.Kvs)
		}
		return errorOf(m.client.Authenticate(ctx, "root", password))
	})
	m.logIn()
	m.awaitInStep(s)
	checkStrangerReadsNothing(t, m, nil)
	for _, command := range []string{"compare", "promote"} {
		_, err := try(t, target.Path, "mirror", command, "--endpoints="+m.clientURL)
		require.ErrorContains(t, err, "user name is empty", command)
	}
	require.NotContains(t, m.log(), "root:"+password)
	marker, err := os.ReadFile(filepath.Join(m.dir, "MIRROR"))
	require.NoError(t, err)
	require.NotContains(t, string(marker), password)
}

// A user who is not root cannot read the users, so the mirror could not guard the keys.
func TestCopiesNoKeyWithoutUsers(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	s.put("kept", "1")
	m := startMirror(s)
	m.awaitInStep(s)
	m.stop()
	c := s.client
	s.do(func(ctx context.Context) error { return errorOf(c.UserAdd(ctx, "reader", password)) })
	s.do(func(ctx context.Context) error { return errorOf(c.RoleAdd(ctx, "reader")) })
	s.do(func(ctx context.Context) error { return errorOf(c.UserGrantRole(ctx, "reader", "reader")) })
	s.do(func(ctx context.Context) error {
		return errorOf(c.RoleGrantPermission(ctx, "reader", "\x00", "\x00", clientv3.PermissionType(clientv3.PermRead)))
	})
	s.hasAuth = true
	s.setUp()
	s.put(secretKey, configMap("private", secretText))

	m.args = append(m.args, "--from-user=reader:"+password)
	m.start()
	st := m.awaitStatus("a problem", func(st status) bool { return st.Problem != "" && st.State == waiting })
	require.Contains(t, st.Problem, "role root")
	require.ErrorContains(t, errorOf(readKeys(t.Context(), m.client, 0)), outdated)
	require.Less(t, st.Revision, s.revision())
}

// A plain member on a mirror's directory must not become a second store beside the source.
func TestMemberCannotEndMirror(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	s.put("kept", "1")
	m := startMirror(s)
	m.awaitInStep(s)
	m.stop()
	member := server.Run(t, server.Config{Binary: target.Path, Name: "mirror", DataDir: m.dir, ClientURL: m.clientURL, PeerURL: m.peerURL})
	require.ErrorContains(t, errorOf(try(t, target.Path, "migrate", "abort", "--to="+m.clientURL)), "mirror")
	require.NoError(t, errorOf(member.Stop()))
	s.put("kept", "2")
	m.start()
	m.awaitInStep(s)
}

// kine answers like kine, whose headers have only a revision.
type kine struct {
	pb.UnimplementedKVServer
	pb.UnimplementedMaintenanceServer
}

func (kine) Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
	return &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: 7}}, nil
}

func (kine) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{Header: &pb.ResponseHeader{}, Version: "3.5.13"}, nil
}

func TestRefusesKine(t *testing.T) {
	begin(t)
	listener, err := ports.Listen()
	require.NoError(t, err)
	mock := grpc.NewServer()
	pb.RegisterKVServer(mock, kine{})
	pb.RegisterMaintenanceServer(mock, kine{})
	go func() { _ = mock.Serve(listener) }()
	t.Cleanup(mock.Stop)
	m := newMirror(t, nil, "--from=http://"+listener.Addr().String())
	require.Contains(t, checkExits(t, m.commandLine()...), "kine")
}
