package olddata

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/backups"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/olddata"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// This file runs a release, and stores what it writes.

const (
	century       = 100 * 365 * 24 * time.Hour
	configMapKey  = "/registry/configmaps/shop/c"
	configMapText = `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"namespace":"shop","name":"c","uid":"u"%s},"data":{"colour":%q}}`
	// retentionFlag has the longest retention.
	retentionFlag = "--history-retention=87600h"
	// lastKey is the key of the last write.
	lastKey = "the last key"
)

// store replaces the release's archive.
func (r release) store(t *testing.T) {
	t.Helper()
	program := server.Peer(t, "pebbledash-at-"+r.commit).Path
	packageDir, err := filepath.Abs("../../../../pkg/testing/olddata")
	require.NoError(t, err)
	folder := t.TempDir()
	r.storeMember(t, program, folder)
	if !r.isAtLeast(firstWithFormat7) {
		r.storeCluster(t, program, filepath.Join(folder, "cluster"))
	}
	olddata.Pack(t, folder, packageDir, r.commit)
}

func (r release) config(program, dataDir string) server.Config {
	// The first release fills its log files with as many zeros as two memtables have bytes.
	cfg := server.Config{Binary: program, DataDir: dataDir, Args: []string{"--bcrypt-cost=4", "--memtable-mib=4"}}
	if r.isAtLeast(firstWithHistory) {
		cfg.Args = append(cfg.Args, retentionFlag)
	}
	return cfg
}

func (r release) storeMember(t *testing.T, program, folder string) {
	t.Helper()
	cfg := r.config(program, filepath.Join(folder, "stopped"))
	var audit *webhook
	if r.isAtLeast(firstWithAudit) {
		audit = newWebhook(t, &cfg)
	}
	m := server.Run(t, cfg)
	addUsers(t, m)
	c := connect(t, m, "root")
	if audit != nil {
		audit.create(t, c)
		require.Eventually(t, func() bool { return len(readHistory(t, m)[0].Authors) > 0 }, hangTimeout, 100*time.Millisecond)
	}
	if r.isAtLeast(firstWithQuotas) {
		ask(t, m, "quota", "set", "/registry", "30Mi", "--force")
	}
	writeRound(t, c, "red")
	compact(t, c)
	repositories := r.repositories(program, folder)
	if r.isAtLeast(firstWithSegments) {
		backups.Repository{Program: program}.Run(t, "keygen", filepath.Join(folder, "backup.key"))
	}
	source := []string{"--endpoints=" + m.Endpoint(), rootFlag}
	backUp := func() {
		for _, repository := range repositories {
			repository.Run(t, append([]string{"create"}, source...)...)
		}
	}
	backUp()
	writeRound(t, c, "green")
	backUp()

	// The last writes are only in the raft log, and in the segments of a follower.
	var followers []*backups.Follower
	if r.isAtLeast(firstWithSegments) {
		for _, repository := range repositories {
			followers = append(followers, repository.Follow(t, source...))
		}
	}
	writeRound(t, c, "blue")
	last := finishWrites(t, c)
	for i, f := range followers {
		repositories[i].WaitFor(t, last)
		f.End(t, syscall.SIGTERM)
	}
	require.NoError(t, m.Kill())
	require.NoError(t, os.CopyFS(filepath.Join(folder, "killed"), os.DirFS(m.DataDir())))

	require.NoError(t, m.Restart(t.Context()))
	r.saveView(t, m, folder)
	saveSnapshot(t, m, filepath.Join(folder, "snapshot.db"))
	if len(followers) == 0 {
		backUp()
	}
	_, err := m.Stop()
	require.NoError(t, err)
}

func (r release) storeCluster(t *testing.T, program, folder string) {
	t.Helper()
	dataDir := t.TempDir()
	members := prepareCluster(t, r.config(program, dataDir))
	require.NoError(t, members.Start(t.Context()))
	if r.isAtLeast(firstWithHistory) {
		// The history begins when the members have agreed on a format level.
		require.Eventually(t, func() bool {
			return strings.Contains(members[0].LogTail()+members[1].LogTail()+members[2].LogTail(), "all members")
		}, hangTimeout, 100*time.Millisecond)
	}
	addUsers(t, members[0])
	c := connect(t, members[0], "root")
	writeRound(t, c, "red")
	compact(t, c)
	_, err := members[1].Stop()
	require.NoError(t, err)
	require.NoError(t, members[1].Restart(t.Context()))
	writeRound(t, c, "green")
	// This member lacks the last writes.
	require.NoError(t, members[1].Kill())
	writeRound(t, c, "blue")
	finishWrites(t, c)
	require.NoError(t, members.Kill())
	require.NoError(t, os.CopyFS(folder, os.DirFS(dataDir)))

	require.NoError(t, members.Start(t.Context()))
	r.saveView(t, members[0], folder)
}

func (r release) saveView(t *testing.T, m *server.Server, folder string) {
	t.Helper()
	v := view{Store: readStore(t, m)}
	if r.isAtLeast(firstWithHistory) {
		v.History = readHistory(t, m)
		require.Less(t, v.History[1].Revision, v.Store.Compacted)
	}
	content, err := json.MarshalIndent(v, "", "\t")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(folder, viewName), content, 0o600))
}

func saveSnapshot(t *testing.T, m *server.Server, path string) {
	t.Helper()
	stream, err := connect(t, m, "root").Snapshot(t.Context())
	require.NoError(t, err)
	content, err := io.ReadAll(stream)
	require.NoError(t, err)
	require.NoError(t, stream.Close())
	require.NoError(t, os.WriteFile(path, content, 0o600))
}

// addUsers enables authentication. The user reader may read the keys of Kubernetes.
func addUsers(t *testing.T, m *server.Server) {
	t.Helper()
	ctx := t.Context()
	c := etcdclient.New(t, clientv3.Config{}, m.Endpoint())
	for _, name := range []string{"root", "reader"} {
		_, err := c.RoleAdd(ctx, name)
		require.NoError(t, err)
		_, err = c.UserAdd(ctx, name, password)
		require.NoError(t, err)
		_, err = c.UserGrantRole(ctx, name, name)
		require.NoError(t, err)
	}
	_, err := c.RoleGrantPermission(ctx, "reader", "/registry/", "/registry0", clientv3.PermissionType(clientv3.PermRead))
	require.NoError(t, err)
	_, err = c.AuthEnable(ctx)
	require.NoError(t, err)
}

// writeRound changes keys in all groups, with each kind of request. The ConfigMap ends with the given colour.
func writeRound(t *testing.T, c *clientv3.Client, colour string) {
	t.Helper()
	do := func(op clientv3.Op) {
		_, err := c.Do(t.Context(), op)
		require.NoError(t, err)
	}
	var leases [2]clientv3.LeaseID
	for i := range leases {
		granted, err := c.Grant(t.Context(), int64(century.Seconds())+int64(i))
		require.NoError(t, err)
		leases[i] = granted.ID
	}
	do(clientv3.OpPut(configMapKey, fmt.Sprintf(configMapText, "", "grey")))
	var together []clientv3.Op
	for _, prefix := range []string{"/registry/pods/default/", "/registry/events/default/", "/registry/leases/kube-node-lease/", "plain/"} {
		do(clientv3.OpPut(prefix+"changed", colour))
		do(clientv3.OpDelete(prefix+"again", clientv3.WithPrefix()))
		do(clientv3.OpPut(prefix+"again", colour))
		together = append(together,
			clientv3.OpPut(prefix+"leased/"+colour, "", clientv3.WithLease(leases[0])),
			clientv3.OpPut(prefix+"revoked", colour, clientv3.WithLease(leases[1])))
	}
	do(clientv3.OpTxn(nil, together, nil))
	_, err := c.Revoke(t.Context(), leases[1])
	require.NoError(t, err)
	do(clientv3.OpPut("large/"+colour, strings.Repeat(colour, 10_000)))
	do(clientv3.OpPut(configMapKey, fmt.Sprintf(configMapText, "", colour)))
}

// compact compacts all revisions but the newest.
func compact(t *testing.T, c *clientv3.Client) {
	t.Helper()
	put, err := c.Put(t.Context(), "compacted", "")
	require.NoError(t, err)
	_, err = c.Compact(t.Context(), put.Header.Revision, clientv3.WithCompactPhysical())
	require.NoError(t, err)
}

// finishWrites writes lastKey, raises an alarm, and returns the last revision.
func finishWrites(t *testing.T, c *clientv3.Client) int64 {
	t.Helper()
	_, err := c.Put(t.Context(), lastKey, "")
	require.NoError(t, err)
	_, err = pb.NewMaintenanceClient(c.ActiveConnection()).Alarm(t.Context(), &pb.AlarmRequest{
		Action: pb.AlarmRequest_ACTIVATE, MemberID: 0xab, Alarm: pb.AlarmType_NOSPACE,
	})
	require.NoError(t, err)
	// A follower stores the alarm with the next revision at the latest.
	deleted, err := c.Delete(t.Context(), "compacted")
	require.NoError(t, err)
	return deleted.Header.Revision
}

// A webhook sends audit events as kube-apiserver does.
type webhook struct {
	url string
	ca  *certs.Authority
}

// newWebhook adds the flags with which a member takes audit events.
func newWebhook(t *testing.T, cfg *server.Config) *webhook {
	t.Helper()
	ca, err := certs.New(t.TempDir(), "ca")
	require.NoError(t, err)
	require.NoError(t, ca.Issue("server", "server", "127.0.0.1"))
	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	w := &webhook{url: strings.Replace(urls[0], "http:", "https:", 1), ca: ca}
	cfg.Args = append(cfg.Args, "--listen-operators-urls="+w.url, "--audit-webhook-allowed-cn=kube-apiserver",
		"--trusted-ca-file="+ca.Path("ca.crt"), "--cert-file="+ca.Path("server.crt"), "--key-file="+ca.Path("server.key"))
	return w
}

// create creates the ConfigMap as the user alice.
func (w *webhook) create(t *testing.T, c *clientv3.Client) {
	t.Helper()
	now := func() string { return clock.Real{}.Now().UTC().Format("2006-01-02T15:04:05.000000Z") }
	received := now()
	put, err := c.Put(t.Context(), configMapKey, fmt.Sprintf(configMapText, "", "white"))
	require.NoError(t, err)
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, w.url+"/audit", strings.NewReader(fmt.Sprintf(
		`{"kind":"EventList","apiVersion":"audit.k8s.io/v1","items":[{"auditID":"a","level":"RequestResponse","stage":"ResponseComplete",
		"requestURI":"/api/v1/namespaces/shop/configmaps",
		"verb":"create","user":{"username":"alice"},"objectRef":{"resource":"configmaps","namespace":"shop","name":"c"},
		"responseStatus":{"code":201},"requestReceivedTimestamp":%q,"stageTimestamp":%q,"responseObject":`+configMapText+`}]}`,
		received, now(), fmt.Sprintf(`,"resourceVersion":"%d"`, put.Header.Revision), "white")))
	require.NoError(t, err)
	config, err := w.ca.Client("kube-apiserver")
	require.NoError(t, err)
	response, err := (&http.Transport{TLSClientConfig: config, DisableKeepAlives: true}).RoundTrip(r)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	require.Equal(t, http.StatusOK, response.StatusCode)
}
