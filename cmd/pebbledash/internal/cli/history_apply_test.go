package cli

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/historycmd"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
)

// A moment such as "10 minutes ago" moves with the clock. So "history apply" names the moment's revision whenever the
// user may run the command again.
func TestApplyNamesRevision(t *testing.T) {
	const (
		object   = `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"c","namespace":"shop"},"data":{"k":%q}}`
		resume   = "note: to repeat this undo, or to resume it after an interruption, use --at=2\n"
		revert   = "note: to revert this undo and get the unwanted changes back, use --at=3\n"
		declined = "nothing was changed; to apply the plan, run the command again with --at=2, and confirm it or add --yes"
	)
	addr := startSingle(t)
	client := etcdclient.New(t, clientv3.Config{}, "http://"+addr)
	for _, value := range []string{"good", "bad"} { // revisions 2 and 3
		_, err := client.Put(t.Context(), "/registry/configmaps/shop/c", fmt.Sprintf(object, value))
		require.NoError(t, err)
	}
	for name, tc := range map[string]struct {
		args, wantErr string
		wantWrites    int
	}{
		"confirmed": {args: "cm/c --yes", wantWrites: 1},
		"dry run":   {args: "cm/c --dry-run"},
		"declined":  {args: "cm/c", wantErr: declined},
		"refused":   {args: "cm/other --yes", wantErr: "1 of the objects cannot be restored"},
	} {
		t.Run(name, func(t *testing.T) {
			stderr, err := os.Create(filepath.Join(t.TempDir(), "stderr"))
			require.NoError(t, err)
			defer stderr.Close()
			printed := func() string {
				text, err := os.ReadFile(stderr.Name())
				assert.NoError(t, err) //nolint:testifylint // The handler calls this on its own goroutine.
				return string(text)
			}
			writes := 0
			api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Type", "application/json")
				if r.Method == http.MethodGet {
					fmt.Fprintf(w, object, "bad")
					return
				}
				if !r.URL.Query().Has("dryRun") {
					writes++
					assert.Equal(t, resume+revert, printed(), "the notes must precede the first write")
				}
				fmt.Fprintf(w, object, "good")
			}))
			defer api.Close()

			cmd := historycmd.NewApply(nil)
			cmd.SilenceErrors = true
			cmd.SilenceUsage = true
			cmd.SetArgs(append(words(tc.args), "-n", "shop", "--at=2", "--skip-cluster-check", "--endpoints=http://"+addr, kubeconfigFlag(t, api.URL)))
			cmd.SetIn(strings.NewReader("n\n"))
			cmd.SetOut(io.Discard)
			cmd.SetErr(stderr)
			err = cmd.ExecuteContext(t.Context())
			api.Close() // Wait for the handlers.
			require.Contains(t, printed(), resume)
			require.Equal(t, tc.wantWrites, writes)
			if tc.wantErr == "" {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, tc.wantErr)
			}
		})
	}
}

// kubeconfigFlag writes a kubeconfig for the server, and returns the flag that selects it.
func kubeconfigFlag(t *testing.T, server string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "kubeconfig")
	require.NoError(t, os.WriteFile(path, fmt.Appendf(nil, `{current-context: c,
contexts: [{name: c, context: {cluster: c}}], clusters: [{name: c, cluster: {server: %q}}]}`, server), 0o600))
	return "--kubeconfig=" + path
}

// lateYes is a standard input that calls a function, and then answers "y".
type lateYes func()

func (fn lateYes) Read(p []byte) (int, error) {
	fn()
	return copy(p, "y\n"), nil
}

// "history apply" waits for the deletion of a namespace, and for the user's answer. It names the revision before it
// waits, and it goes on although its token has expired during each wait.
func TestApplyWaits(t *testing.T) {
	const (
		claim = `{"apiVersion":"v1","kind":"PersistentVolumeClaim","metadata":{"name":"data","namespace":"shop"},
"spec":{"volumeName":"v"}}`
		volume = `{"apiVersion":"v1","kind":"PersistentVolume","metadata":{"name":"v"},
"spec":{"persistentVolumeReclaimPolicy":"Retain","claimRef":{"namespace":"shop","name":"data"}}}`
		namespace = `{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"shop","deletionTimestamp":%s}}`
		key       = "/registry/persistentvolumeclaims/shop/data"
	)
	ctx := t.Context()
	check := func(_ any, err error) {
		t.Helper()
		assert.NoError(t, err)
	}
	addr := startSingle(t, "--bcrypt-cost=4")
	client := etcdclient.New(t, clientv3.Config{}, "http://"+addr)
	check(client.Put(ctx, key, claim)) // revision 2
	check(client.Delete(ctx, key))
	for _, user := range []string{"root", "operator"} {
		check(client.UserAdd(ctx, user, "secret"))
		check(client.UserGrantRole(ctx, user, "root"))
	}
	check(client.AuthEnable(ctx))
	root, err := clientv3.New(clientv3.Config{Endpoints: client.Endpoints(), Username: "root", Password: "secret", Logger: zap.NewNop()})
	require.NoError(t, err)
	defer root.Close()
	var expiries, namespaceReads atomic.Int32
	expireToken := func() {
		check(root.UserChangePassword(ctx, "operator", "secret")) // This revokes the user's tokens.
		expiries.Add(1)
	}

	stderr, err := os.Create(filepath.Join(t.TempDir(), "stderr"))
	require.NoError(t, err)
	defer stderr.Close()
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch name := filepath.Base(r.URL.Path); {
		case name == "v":
			fmt.Fprint(w, volume)
		case name == "data":
			w.WriteHeader(http.StatusNotFound)
		case r.Method == http.MethodPost:
			fmt.Fprint(w, claim)
		case name == "shop" && namespaceReads.Add(1) == 1:
			fmt.Fprintf(w, namespace, `"2026-01-01T00:00:00Z"`)
		case name == "shop" && namespaceReads.Load() == 2: // The command is waiting.
			printed, err := os.ReadFile(stderr.Name())
			assert.NoError(t, err)
			assert.Equal(t, "note: to repeat this undo, or to resume it after an interruption, use --at=2\n"+
				"waiting until namespaces/shop is deleted\n", string(printed))
			expireToken()
			fallthrough
		default:
			fmt.Fprintf(w, namespace, "null")
		}
	}))
	defer api.Close()

	var stdout strings.Builder
	cmd := historycmd.NewApply(nil)
	cmd.SilenceErrors = true
	cmd.SilenceUsage = true
	cmd.SetArgs(append(words("pvc/data -n shop --at=2 --skip-cluster-check --user=operator:secret"), "--endpoints=http://"+addr, kubeconfigFlag(t, api.URL)))
	cmd.SetIn(lateYes(expireToken))
	cmd.SetOut(&stdout)
	cmd.SetErr(stderr)
	require.NoError(t, cmd.ExecuteContext(ctx))
	require.Contains(t, stdout.String(), "persistentvolumeclaims/data -n shop created\n")
	require.EqualValues(t, 2, expiries.Load())
}

// TestApplySelection checks which objects "history apply" writes. Each control plane has the same deleted ConfigMaps.
func TestApplySelection(t *testing.T) {
	const namespace = `{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"kube-system","uid":%q}}`
	addr := startSingle(t, "--etcd-prefix=/*")
	client := etcdclient.New(t, clientv3.Config{}, "http://"+addr)
	put := func(key, value string) int64 {
		r, err := client.Put(t.Context(), key, value)
		require.NoError(t, err)
		return r.Header.Revision
	}
	put("/a/namespaces/kube-system", fmt.Sprintf(namespace, "ours"))
	put("/other/namespaces/kube-system", fmt.Sprintf(namespace, "theirs"))
	put("/encrypted/namespaces/kube-system", "k8s:enc:aescbc:v1:k:ciphertext")
	planes := words("a other encrypted missing")
	moments := map[string]int64{}
	for _, age := range words("early late") {
		for _, plane := range planes {
			for _, in := range words("shop bank") {
				moments[age] = put("/"+plane+"/configmaps/"+in+"/c", fmt.Sprintf(`{"apiVersion":"v1","kind":"ConfigMap",
"metadata":{"name":"c","namespace":%q,"labels":{"app":%[1]q}},"data":{"k":"%s-%[1]s-%[3]s"}}`, in, plane, age))
			}
		}
	}
	for _, plane := range planes {
		_, err := client.Delete(t.Context(), "/"+plane+"/configmaps/", clientv3.WithPrefix())
		require.NoError(t, err)
	}
	for _, tc := range []struct{ args, written, failure string }{
		{args: "-n shop", written: "a-shop-late"},
		{args: "-A", written: "a-bank-late a-shop-late"},
		{args: "-A --dry-run"},
		{args: "-A -l app=bank", written: "a-bank-late"},
		{args: fmt.Sprint("cm -n shop --at=", moments["early"]), written: "a-shop-early"},
		{args: "/a/configmaps/ -n shop", failure: "not within the namespace"},
		{args: "cm/bank/c -n shop", failure: "not within the namespace"},
		{args: "/other/configmaps/", failure: "not below --etcd-prefix=/a"},
		{args: "-A --selector=", failure: "must not be empty"},
		{args: "-A --etcd-prefix=/other --skip-cluster-check", failure: "different clusters"},
		{args: "-A --etcd-prefix=/encrypted", failure: "cannot be read"},
		{args: "-A --etcd-prefix=/missing", failure: "is missing"},
		{args: "-n shop --etcd-prefix=/missing --skip-cluster-check", written: "missing-shop-late"},
	} {
		var mu sync.Mutex
		var written []string
		api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			w.Header().Set("Content-Type", "application/json")
			switch body, _ := io.ReadAll(r.Body); {
			case r.Method != http.MethodGet:
				if !r.URL.Query().Has("dryRun") {
					written = append(written, string(regexp.MustCompile(`\w+-\w+-(early|late)`).Find(body)))
				}
				_, _ = w.Write(body)
			case strings.Contains(r.URL.Path, "configmaps"):
				w.WriteHeader(http.StatusNotFound)
			default:
				fmt.Fprintf(w, namespace, "ours")
			}
		}))
		line := fmt.Sprintf("history apply --yes --etcd-prefix=/a --at=%d --endpoints=%s %s", moments["late"], addr, tc.args)
		err := Execute(t.Context(), nil, append(words(line), kubeconfigFlag(t, api.URL)), nil, io.Discard, io.Discard)
		api.Close()
		require.ElementsMatch(t, words(tc.written), slices.Compact(slices.Sorted(slices.Values(written))), "%s: %v", tc.args, err)
		if tc.failure == "" {
			require.NoError(t, err, tc.args)
		} else {
			require.ErrorContains(t, err, tc.failure, tc.args)
		}
	}
}

// An undo writes nothing if the history lacks a resource of the namespace.
func TestApplyWithMissingResource(t *testing.T) {
	const object = `{"apiVersion":"v1","kind":"ConfigMap","data":{"k":%q},"metadata":{"name":"c","namespace":"shop",
"managedFields":[{"manager":%q,"time":"2026-01-02T03:04:05Z"}]}}`
	addr := startSingle(t, "--history-retention=24h,secrets#0,nodes#0")
	client := etcdclient.New(t, clientv3.Config{}, "http://"+addr)
	put := func(value, manager string) {
		_, err := client.Put(t.Context(), "/registry/configmaps/shop/c", fmt.Sprintf(object, value, manager))
		require.NoError(t, err)
	}
	put("old", "kubectl") // revision 2
	put("new", "pebbledash-history")
	_, err := client.Compact(t.Context(), 3, clientv3.WithCompactPhysical())
	require.NoError(t, err)
	var writes atomic.Int32
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		value := "old"
		if r.Method == http.MethodGet {
			value = "new"
		} else if !r.URL.Query().Has("dryRun") {
			writes.Add(1)
		}
		fmt.Fprintf(w, object, value, "kubectl")
	}))
	defer api.Close()
	for _, tc := range []struct {
		args, wantErr string
		wantWrites    int32
	}{
		{"--at=2", "secrets: this member keeps no history", 0},
		{"--at=2 --skip-missing", "secrets: this member keeps no history", 1},
		{"--at=2 configmaps", "", 1},
	} {
		code, _, stderr := runMain(t, nil, append(words("history apply -n shop --yes --skip-cluster-check "+tc.args),
			"--endpoints=http://"+addr, kubeconfigFlag(t, api.URL))...)
		require.Equal(t, tc.wantErr == "", code == 0, stderr)
		require.Contains(t, stderr, tc.wantErr)
		require.NotContains(t, stderr, "nodes")
		require.Equal(t, tc.wantWrites, writes.Swap(0), tc.args)
	}
}
