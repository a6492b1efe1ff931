package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
)

// If all manifests are missing, "backup prune" keeps the data files. Someone may have moved the manifests by mistake.
func TestPruneWithoutManifests(t *testing.T) {
	addr := startSingle(t)
	repository := t.TempDir()
	aside := filepath.Join(t.TempDir(), "aside")
	run := func(args ...string) {
		t.Helper()
		code, stdout, stderr := runMain(t, nil, append(append([]string{"backup"}, args...), "--repository="+repository)...)
		require.Zero(t, code, stdout+stderr)
	}
	run("create", "--allow-unencrypted", "--endpoints="+addr)
	manifests := filepath.Join(repository, "backups")
	require.NoError(t, os.Rename(manifests, aside))
	run("prune", "--keep=1")
	require.NoError(t, os.Rename(aside, manifests))
	run("verify")
}

// A new repository needs a key, or the wish for none. An existing one needs neither.
func TestNewRepositoryNeedsKey(t *testing.T) {
	endpoints := "--endpoints=" + startSingle(t)
	const refusal = "a new repository needs a key"
	for _, tc := range []struct{ command, variable, want string }{
		{"create", "PEBBLEDASH_ENCRYPTION_KEY_FILE=", refusal},
		{"follow", "PEBBLEDASH_ALLOW_UNENCRYPTED=", refusal},
		{"create", "PEBBLEDASH_ALLOW_UNENCRYPTED=false", refusal},
		{"create --allow-unencrypted=false", "PEBBLEDASH_ALLOW_UNENCRYPTED=true", refusal},
		{"create", "PEBBLEDASH_ALLOW_UNENCRYPTED=perhaps", "must be true or false"},
		{"create", "PEBBLEDASH_ALLOW_UNENCRYPTED=true", ""},
		{"create --allow-unencrypted", "", ""},
	} {
		dir := filepath.Join(t.TempDir(), "new")
		code, _, stderr := runMain(t, []string{tc.variable}, append(words("backup "+tc.command), endpoints, "--repository="+dir)...)
		if tc.want != "" {
			require.NotZero(t, code, tc)
			require.Contains(t, stderr, tc.want)
			require.NoDirExists(t, dir)
			continue
		}
		require.Zero(t, code, stderr)
		code, _, stderr = runMain(t, nil, "backup", "create", endpoints, "--repository="+dir)
		require.Zero(t, code, stderr)
	}
}

// A supervisor has started an empty cluster after the loss of the real one, and both are in the repository.
func TestRestoreAfterEmptyCluster(t *testing.T) {
	repository := "--repository=" + t.TempDir()
	backUp := func(addr string) {
		code, _, stderr := runMain(t, nil, "backup", "create", "--allow-unencrypted", "--endpoints="+addr, repository)
		require.Zero(t, code, stderr)
	}
	addr := startSingle(t)
	_, err := etcdclient.New(t, clientv3.Config{}, "http://"+addr).Put(t.Context(), "/registry/services/specs/kube-system/dns",
		`{"apiVersion":"v1","kind":"Service","spec":{"clusterIP":"10.96.0.10"},"metadata":{"name":"dns","namespace":"kube-system",
		"managedFields":[{"manager":"kubeadm","fieldsV1":{"f:spec":{"f:clusterIP":{}}}}]}}`)
	require.NoError(t, err)
	backUp(addr)
	backUp(startSingle(t))

	dir := t.TempDir()
	var line string
	for _, args := range []string{
		"--at=now --to-snapshot=" + dir + "/file", "latest --data-dir=" + dir + "/data", "--at=1 --dry-run", "--at=now -n kube-system",
	} {
		code, _, stderr := runMain(t, nil, append(words("backup restore "+args), repository)...)
		require.Equal(t, exitFailed, code, args)
		require.Regexp(t, `1 keys in .*\n.* 0 keys in .*founded empty`, stderr)
		line = regexp.MustCompile(`--line=\w+`).FindString(stderr)
	}
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)

	code, stdout, stderr := runMain(t, nil, "backup", "restore", "--at=now", "-n", "kube-system", line, repository)
	require.Zero(t, code, stderr)
	require.Contains(t, stdout, "clusterIP: 10.96.0.10")
	code, stdout, stderr = runMain(t, nil, "backup", "rehearse", repository)
	require.Zero(t, code, stderr)
	require.Regexp(t, `(?s) 1 keys.*ok.* 0 keys.*ok`, stdout)
}
