package cli

import (
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/historycmd"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const systemNamespace = `{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"kube-system","uid":%q}}`

// backedUp is a member without a history, and an encrypted repository for it.
type backedUp struct {
	t      *testing.T
	client *clientv3.Client
	// endpoints and repository are flags.
	endpoints, repository string
}

func newBackedUp(t *testing.T, uid string) *backedUp {
	t.Helper()
	dir := t.TempDir()
	b := &backedUp{t: t, repository: fmt.Sprintf("--repository=%s/repository --encryption-key-file=%[1]s/key", dir)}
	b.succeed("backup keygen %s/key", dir)
	b.use("http://" + startSingle(t, "--history=false"))
	b.put("namespaces/kube-system", fmt.Sprintf(systemNamespace, uid))
	return b
}

func (b *backedUp) use(endpoint string) {
	b.client = etcdclient.New(b.t, clientv3.Config{}, endpoint)
	b.endpoints = "--endpoints=" + endpoint
}

// restored returns a member that was restored from a revision of b's repository, and shares the repository.
func (b *backedUp) restored(revision int64) *backedUp {
	b.t.Helper()
	urls, err := server.FreeURLs(1)
	require.NoError(b.t, err)
	cfg := server.Config{Binary: server.PebbledashOnly(b.t).Path, DataDir: filepath.Join(b.t.TempDir(), "data"), PeerURL: urls[0]}
	b.succeed("backup restore %s --at=%d --data-dir=%s --initial-advertise-peer-urls=%s --initial-cluster=default=%[4]s",
		b.repository, revision, cfg.DataDir, cfg.PeerURL)
	other := *b
	other.use(server.Run(b.t, cfg).Endpoint())
	return &other
}

func (b *backedUp) put(path, value string) int64 {
	b.t.Helper()
	r, err := b.client.Put(b.t.Context(), "/registry/"+path, value)
	require.NoError(b.t, err)
	return r.Header.Revision
}

func (b *backedUp) putConfigMap(name, value string) int64 {
	b.t.Helper()
	return b.put("configmaps/shop/"+name, fmt.Sprintf(
		`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":%q,"namespace":"shop"},"data":{"k":"%[1]s-%s"}}`, name, value))
}

func (b *backedUp) delete(path string) {
	b.t.Helper()
	_, err := b.client.Delete(b.t.Context(), "/registry/"+path)
	require.NoError(b.t, err)
}

// forget makes the member's history begin at a new revision, and returns it.
func (b *backedUp) forget() int64 {
	b.t.Helper()
	revision := b.put("other/key", "")
	_, err := b.client.Compact(b.t.Context(), revision, clientv3.WithCompactPhysical())
	require.NoError(b.t, err)
	return revision
}

func (b *backedUp) backUp() { b.succeed("backup create %s %s", b.endpoints, b.repository) }

func (b *backedUp) succeed(format string, args ...any) string {
	b.t.Helper()
	code, stdout, stderr := runMain(b.t, nil, words(fmt.Sprintf(format, args...))...)
	require.Zero(b.t, code, stderr)
	return stdout
}

func (b *backedUp) fail(format string, args ...any) string {
	b.t.Helper()
	code, stdout, stderr := runMain(b.t, nil, words(fmt.Sprintf(format, args...))...)
	require.NotZero(b.t, code, stdout)
	require.Empty(b.t, stdout)
	return stderr
}

// changedValues returns the values of ConfigMaps that a diff removes and adds.
func changedValues(diff string) string {
	var all []string
	for _, m := range regexp.MustCompile(`(?m)^([-+]) +k: (\S+)`).FindAllStringSubmatch(diff, -1) {
		all = append(all, m[1]+m[2])
	}
	return strings.Join(all, " ")
}

// fakeAPI is a kube-apiserver that has kube-system and the given objects, by name. It returns the flag that selects it, and
// a function that returns the bodies of the writes so far.
func fakeAPI(t *testing.T, uid string, objects map[string]string) (flag string, written func() string) {
	t.Helper()
	var mu sync.Mutex
	var bodies strings.Builder
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		w.Header().Set("Content-Type", "application/json")
		switch body, _ := io.ReadAll(r.Body); {
		case r.Method != http.MethodGet:
			if !r.URL.Query().Has("dryRun") {
				bodies.Write(body)
			}
			_, _ = w.Write(body)
		case objects[filepath.Base(r.URL.Path)] != "":
			fmt.Fprint(w, objects[filepath.Base(r.URL.Path)])
		case filepath.Base(filepath.Dir(r.URL.Path)) == "namespaces":
			fmt.Fprintf(w, systemNamespace, uid)
		default:
			w.WriteHeader(http.StatusNotFound)
		}
	}))
	t.Cleanup(api.Close)
	return kubeconfigFlag(t, api.URL), func() string {
		mu.Lock()
		defer mu.Unlock()
		return bodies.String()
	}
}

func TestDiffFromBackups(t *testing.T) {
	b := newBackedUp(t, "ours")
	var then int64
	for _, name := range words("a-gone changed late-gone same z-gone") {
		then = b.putConfigMap(name, "old")
	}
	b.backUp()
	b.delete("configmaps/shop/a-gone")
	b.delete("configmaps/shop/z-gone")
	between := b.putConfigMap("changed", "between")
	b.putConfigMap("new", "new")
	later := b.forget()
	b.backUp()
	b.putConfigMap("changed", "new")
	b.delete("configmaps/shop/late-gone")

	for _, command := range []string{"diff --from", "diff cm/a-gone --from", "manifests --at"} {
		require.Contains(t, b.fail("history %s=%d -n shop %s", command, then, b.endpoints), "add --repository")
	}
	require.Equal(t, "-a-gone-old -changed-old +changed-new -late-gone-old +new-new -z-gone-old",
		changedValues(b.succeed("history diff -n shop --from=%d %s %s", then, b.endpoints, b.repository)))
	require.Equal(t, "-a-gone-old", changedValues(b.succeed("history diff cm/a-gone cm/same -n shop --from=%d %s %s", then, b.endpoints, b.repository)))

	// Moments of the backups need no member.
	require.Equal(t, "-a-gone-old -changed-old +changed-between +new-new -z-gone-old",
		changedValues(b.succeed("history diff -n shop --from=%d --to=%d %s", then, later, b.repository)))
	manifests := b.succeed("history manifests -n shop --at=%d %s", then, b.repository)
	require.Equal(t, 5, strings.Count(manifests, "-old\n"))
	require.Equal(t, manifests, b.succeed("backup restore -n shop --at=%d %s", then, b.repository))

	for args, want := range map[string]string{
		fmt.Sprint("--from=", between):               fmt.Sprintf("the nearest earlier moment is revision %d", then),
		"--from=2020-01-01":                          "does not cover that moment",
		fmt.Sprint("--from=", later, " --to=", then): "after its end",
		fmt.Sprint("cm/typo --from=", then):          "no such object",
		"--from=":                                    "needs a moment",
		"--repository=":                              "must not be empty",
	} {
		require.Contains(t, b.fail("history diff -n shop %s %s %s", b.endpoints, b.repository, args), want)
	}
	require.Contains(t, b.fail("history diff -n shop %s --line=x", b.endpoints), "--line works only with --repository")
}

// --repository must not change which objects the arguments name.
func TestNamespaceOfContextWithBackups(t *testing.T) {
	b := newBackedUp(t, "ours")
	b.put("configmaps/default/c", `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"c","namespace":"default"}}`)
	b.putConfigMap("c", "old")
	b.backUp()
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	require.NoError(t, os.WriteFile(kubeconfig, []byte(`{current-context: c, contexts: [{name: c, context: {cluster: c, namespace: shop}}],
clusters: [{name: c, cluster: {server: "http://unused.invalid"}}]}`), 0o600))
	t.Setenv("KUBECONFIG", kubeconfig)
	code, stdout, stderr := runMain(t, []string{historycmd.PluginEnv}, words("history manifests cm/c "+b.repository)...)
	require.Zero(t, code, stderr)
	require.Contains(t, stdout, "namespace: shop")
}

// The command's scratch directory has nothing readable while it waits for an answer, and the repository is free.
func TestApplyFromBackups(t *testing.T) {
	const (
		password  = "c2Vzc2FtZS1vcGVuLXNlc3NhbWU="
		namespace = `{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"shop","deletionTimestamp":%s}}`
	)
	b := newBackedUp(t, "ours")
	b.put("namespaces/shop", fmt.Sprintf(namespace, "null"))
	b.putConfigMap("c", "old")
	before := b.put("secrets/shop/s", `{"apiVersion":"v1","kind":"Secret","metadata":{"name":"s","namespace":"shop"},"data":{"k":"`+password+`"}}`)
	b.backUp()
	b.put("namespaces/shop", fmt.Sprintf(namespace, `"2026-01-01T00:00:00Z"`))
	b.delete("secrets/shop/s")
	during := b.put("other/key", "")
	b.backUp()
	b.delete("configmaps/shop/c")
	b.delete("namespaces/shop")
	b.forget()

	kubeconfig, written := fakeAPI(t, "ours", nil)
	scratch := t.TempDir()
	var stdout, stderr strings.Builder
	cmd := historycmd.NewApply(nil)
	cmd.SetArgs(words(fmt.Sprintf("-n shop --at=%d --scratch-dir=%s %s %s %s", during, scratch, b.endpoints, b.repository, kubeconfig)))
	var files []string
	pruneCode := -1
	cmd.SetIn(lateYes(func() {
		_ = filepath.WalkDir(scratch, func(path string, _ fs.DirEntry, _ error) error {
			if content, err := os.ReadFile(path); err == nil {
				files = append(files, string(content))
			}
			return nil
		})
		pruneCode, _, _ = runMain(t, nil, words("backup prune --keep=9 "+b.repository)...)
	}))
	cmd.SetOut(&stdout)
	cmd.SetErr(&stderr)
	require.NoError(t, cmd.ExecuteContext(t.Context()), stderr.String())
	require.Contains(t, stderr.String(), fmt.Sprintf("going back to revision %d, before its deletion", before))
	require.Contains(t, stdout.String(), "Plan: 3 to create, 0 to change, 0 refused")
	require.Contains(t, written(), "c-old")
	require.Contains(t, written(), password)
	require.Zero(t, pruneCode)
	require.NotEmpty(t, files)
	require.NotContains(t, strings.Join(files, "")+stdout.String(), password)
	left, err := os.ReadDir(scratch)
	require.NoError(t, err)
	require.Empty(t, left)
}

// Nothing shows who has used a volume between the backup and the beginning of the history.
func TestVolumeAcrossBackups(t *testing.T) {
	const (
		claim  = `{"apiVersion":"v1","kind":"PersistentVolumeClaim","metadata":{"name":"data","namespace":"shop"},"spec":{"volumeName":"v"}}`
		volume = `{"apiVersion":"v1","kind":"PersistentVolume","metadata":{"name":"v"},"spec":{"persistentVolumeReclaimPolicy":"Retain","claimRef":%s}}`
		ref    = `{"namespace":"shop","name":"data"}`
	)
	b := newBackedUp(t, "ours")
	b.put("persistentvolumes/v", fmt.Sprintf(volume, ref))
	then := b.put("persistentvolumeclaims/shop/data", claim)
	b.backUp()
	b.delete("persistentvolumeclaims/shop/data")
	for _, tc := range []struct{ claimRef, args, want string }{
		{ref, "pvc", "bound to its volume v"},
		{"null", "pvc", "may have had another claim"},
		{"null", "pvc/data pv/v", "bound to its volume v"},
		{"", "pvc", "deleted before the history begins"},
	} {
		live := map[string]string{}
		if tc.claimRef == "" {
			b.delete("persistentvolumes/v")
		} else {
			live["v"] = fmt.Sprintf(volume, tc.claimRef)
			b.put("persistentvolumes/v", live["v"])
		}
		b.forget()
		kubeconfig, _ := fakeAPI(t, "ours", live)
		_, stdout, stderr := runMain(t, nil, words(fmt.Sprintf("history apply %s -n shop --dry-run --at=%d %s %s %s",
			tc.args, then, b.endpoints, b.repository, kubeconfig))...)
		require.Contains(t, stdout, tc.want, stderr)
	}
}

func TestBackupsOfOtherClusters(t *testing.T) {
	const diff = "history diff -n shop --from=%d %s %s"
	old := newBackedUp(t, "ours")
	old.putConfigMap("a", "old")
	restoredAt := old.putConfigMap("b", "old")
	old.backUp()
	old.delete("configmaps/shop/b")
	old.putConfigMap("a", "lost")
	lost := old.putConfigMap("c", "lost")
	old.backUp()

	// The writes that a restore has lost are still the cluster's own past.
	restored := old.restored(restoredAt)
	require.Empty(t, restored.succeed(diff, restoredAt, restored.endpoints, old.repository))
	require.Equal(t, "-a-lost +a-old +b-old -c-lost", changedValues(restored.succeed(diff, lost, restored.endpoints, old.repository)))

	// If both go on, each is another cluster to the other.
	beside := old.putConfigMap("a", "beside")
	old.backUp()
	own := restored.putConfigMap("a", "own")
	restored.backUp()
	require.Contains(t, restored.fail(diff, beside, restored.endpoints, old.repository), "a cluster that ran beside it")
	require.Contains(t, old.fail(diff, own, old.endpoints, old.repository), "has only reached revision")
	restored.delete("configmaps/shop/a")
	// A time might mean either line, unless the cluster tells.
	times := regexp.MustCompile(`"time": ?"([^"]+)"`).FindAllStringSubmatch(old.succeed("backup list --coverage -w json %s", old.repository), -1)
	last := times[len(times)-1][1]
	require.Contains(t, old.fail("history manifests -n shop --at=%s %s", last, old.repository), "choose one with --line")
	require.Equal(t, "-a-own", changedValues(restored.succeed("history diff -n shop --from=%s %s %s", last, restored.endpoints, old.repository)))

	stranger := newBackedUp(t, "theirs")
	for range lost {
		stranger.putConfigMap("a", "theirs")
	}
	kubeconfig, written := fakeAPI(t, "theirs", nil)
	for _, command := range []string{"diff --from", "manifests --at", "apply --yes --skip-cluster-check " + kubeconfig + " --at"} {
		require.Contains(t, stranger.fail("history %s=%d -n shop %s %s", command, lost, stranger.endpoints, old.repository), "belong to another cluster")
	}
	require.Empty(t, written())
	stranger.delete("namespaces/kube-system")
	require.Contains(t, stranger.fail(diff, lost, stranger.endpoints, old.repository), "the cluster lacks it")
	stranger.succeed(diff+" --skip-cluster-check", lost, stranger.endpoints, old.repository)
}

func TestWordsOfOtherPrograms(t *testing.T) {
	for line, want := range map[string]string{
		"undo":                             "pebbledash history apply",
		"undo -n shop --at=14:05":          "pebbledash history apply",
		"undo --help":                      "pebbledash history apply",
		"history undo -n shop":             "pebbledash history apply",
		"history changes -A -o json":       "-w json",
		"history changes -A -ojson":        "-w json",
		"backup list --output=json":        "-w json",
		"history manifests -n shop -oyaml": "only one format",
		"history diff -n shop -w json":     "only one format",
	} {
		code, _, stderr := runMain(t, nil, words(line)...)
		require.Equal(t, exitUsage, code, line)
		require.Contains(t, stderr, want, line)
	}
}
