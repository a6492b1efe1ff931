package mirror

import (
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/route"
)

func TestLargeRevisions(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{args: []string{"--max-request-bytes=8000000"}})
	// Long keys make a deletion of 34 MiB out of few writes.
	const (
		keys     = 600
		keyBytes = 60_000
	)
	for i := 0; i < keys; i += 100 {
		var ops []clientv3.Op
		for j := range 100 {
			ops = append(ops, clientv3.OpPut(fmt.Sprint("many/", i+j, strings.Repeat("k", keyBytes)), ""))
		}
		s.do(func(ctx context.Context) error { return errorOf(s.client.Txn(ctx).Then(ops...).Commit()) })
	}
	m := startMirror(s)
	m.awaitState(inStep)
	s.do(func(ctx context.Context) error { return errorOf(s.client.Delete(ctx, "many/", clientv3.WithPrefix())) })
	s.put("large", strings.Repeat("v", 5<<20))
	st := m.awaitInStep(s)
	require.Empty(t, st.Gaps)
	require.Empty(t, st.EarlierCopies)
	m.run("mirror", "compare")
}

func TestFollowsPasswords(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasTLS: true, hasAuth: true})
	m := startMirror(s)
	m.awaitInStep(s)
	s.do(func(ctx context.Context) error { return errorOf(s.client.UserChangePassword(ctx, "root", "changed")) })
	await(t, "the new password", func(ctx context.Context) error { return errorOf(m.client.Authenticate(ctx, "root", "changed")) })
	require.ErrorIs(t, errorOf(m.client.Authenticate(t.Context(), "root", password)), rpctypes.ErrAuthFailed)
}

func TestLogsErrorOnce(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	s.put("kept", "1")
	m := startMirror(s)
	m.awaitInStep(s)
	s.links[s.members[0]].CloseListener()
	s.cut(false)
	const problem = "connection refused"
	m.awaitStatus("the problem", func(st status) bool { return st.State == waiting && strings.Contains(st.Problem, problem) })
	failures, err := m.metric(t.Context(), "pebbledash_mirror_failures_total")
	require.NoError(t, err)
	m.awaitMetric("pebbledash_mirror_failures_total", func(n float64) bool { return n >= failures+2 })
	require.Len(t, regexp.MustCompile("cannot follow.*"+problem).FindAllString(m.log(), -1), 1)
	m.awaitMetric("pebbledash_mirror_in_step", func(n float64) bool { return n == 0 })
	m.awaitMetric("pebbledash_mirror_lag_seconds", func(seconds float64) bool { return seconds >= 3 })
	for _, probe := range []string{"/livez", "/readyz?exclude=mirror_in_step"} {
		require.NoError(t, errorOf(server.Fetch(t.Context(), nil, m.metricsURL+probe)))
	}
}

// An idle source was once restored with --bump-revision, so its hashes differ from the mirror's. The mirror resumes
// near a compaction, and one of its URLs is dead.
func TestResumesNearCompaction(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	s.put("kept", "1")
	file := saveSnapshot(t, s.client)
	s.kill(s.members...)
	s.replaceData(file, s.token, "--bump-revision=1000", "--mark-compacted")
	s.put("a", "1")
	m := newMirror(t, nil, s.fromFlags(s.members...)[0]+","+freeURL(t, "http"))
	m.start()
	m.awaitInStep(s)
	for _, compactsLast := range []bool{false, true} {
		m.kill()
		if compactsLast {
			s.compact(s.revision())
		}
		s.put("a", "2")
		m.start()
		st := m.awaitInStep(s)
		require.Empty(t, st.Gaps)
		require.Empty(t, st.EarlierCopies)
	}
}

func TestCompare(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	s.put("a", "0")
	file := saveSnapshot(t, s.client)
	s.put("a", "1")
	finish := func() (last int64) {
		for i := range 40 {
			last = s.put("a", fmt.Sprint(i))
		}
		return last
	}
	last := finish()
	m := startMirror(s)
	require.Nil(t, m.awaitInStep(s).Comparison)
	m.run("mirror", "compare")
	hash, err := s.client.HashKV(t.Context(), s.members[0].Endpoint(), last)
	require.NoError(t, err)
	var printed struct {
		Revision   int64
		Comparison map[string]any
	}
	require.NoError(t, json.Unmarshal([]byte(m.run("mirror", "status", "-w", "json")), &printed))
	require.Equal(t, last, printed.Revision)
	require.Subset(t, printed.Comparison, map[string]any{
		"revision": float64(last), "hash": float64(hash.Hash), "sourceHash": float64(hash.Hash), "equal": true,
	})

	// The source gets another past with the same end, which only a hash can tell.
	m.stop()
	s.kill(s.members...)
	s.replaceData(file, s.token)
	s.put("a", "other")
	finish()
	m.args = append(m.args, "--compare-every=1s")
	m.start()
	m.awaitMetric("pebbledash_mirror_comparison_differs", func(n float64) bool { return n == 1 })
	m.awaitState(differs)
	_, err = m.try("mirror", "compare")
	require.ErrorContains(t, err, "exit status 1")
}

func TestReadingCommands(t *testing.T) {
	begin(t)
	const key = "/registry/configmaps/shop/settings"
	s := startSource(t, sourceConfig{})
	s.put("/registry/"+route.MarkerPath, `{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"kube-system"}}`)
	m := startMirror(s)
	m.awaitInStep(s)
	repository := "--repository=" + filepath.Join(t.TempDir(), "backups")
	scratch := "--scratch-dir=" + t.TempDir()
	follow := exec.Command(target.Path, "backup", "follow", "--allow-unencrypted",
		repository, scratch, "--interval=100ms", "--endpoints="+m.clientURL)
	server.RunProgram(t, follow, filepath.Join(t.TempDir(), "follow.log"))
	await(t, "the first backup", func(context.Context) error {
		return errorOf(try(t, target.Path, "backup", "restore", "latest", "--dry-run", repository, scratch))
	})

	early := s.put(key, configMap("settings", "early-text"))
	late := s.put(key, configMap("settings", "late-text"))
	m.awaitInStep(s)
	s.compact(late)
	m.awaitCompacted(late)
	require.Contains(t, m.run("history", "manifests", "-n", "shop", fmt.Sprint("--at=", early)), "early-text")
	require.Contains(t, m.run("find", "late-text"), "settings")

	restored := filepath.Join(t.TempDir(), "data")
	await(t, "the last change in the repository", func(context.Context) error {
		return errorOf(try(t, target.Path, "backup", "restore", fmt.Sprint("--at=", late), "--dry-run", repository, scratch))
	})
	require.Contains(t, run(t, target.Path, "backup", "restore", fmt.Sprint("--at=", early), "-n", "shop", repository, scratch), "early-text")
	run(t, target.Path, "backup", "restore", fmt.Sprint("--at=", late), "--data-dir="+restored, repository, scratch)
	checkRestored(t, s, server.Config{Binary: target.Path, DataDir: restored})

	restored = filepath.Join(t.TempDir(), "data")
	run(t, etcdProgram(t, "etcdutl"), "snapshot", "restore", saveSnapshot(t, m.client), "--data-dir="+restored)
	checkRestored(t, s, server.Config{Binary: s.program, DataDir: restored})
}

// checkRestored starts a member, which must have the source's contents and take writes.
func checkRestored(t *testing.T, s *source, cfg server.Config) {
	t.Helper()
	c := etcdclient.New(t, clientv3.Config{}, server.Run(t, cfg).Endpoint())
	require.NoError(t, checkSameContents(t.Context(), s.client, c))
	require.NoError(t, errorOf(c.Put(t.Context(), "new", "1")))
}
