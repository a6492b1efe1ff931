package production

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// decompressed returns the blocks of a Pebble table or blob file, whether or not any row uses them. A block ends with
// its type of compression and a checksum.
func decompressed(t *testing.T, file []byte) (plain []byte) {
	t.Helper()
	table := crc32.MakeTable(crc32.Castagnoli)
	sum := uint32(0)
	start := 0
	for i := 0; i+block.TrailerLen <= len(file); i++ {
		sum = crc32.Update(sum, table, file[i:i+1])
		if (sum>>15|sum<<17)+0xa282ead8 != binary.LittleEndian.Uint32(file[i+1:]) {
			continue
		}
		if kind := block.CompressionIndicator(file[i]); kind == block.MinLZCompressionIndicator || kind == block.SnappyCompressionIndicator || kind == block.ZstdCompressionIndicator {
			n, err := block.DecompressedLen(kind, file[start:i])
			require.NoError(t, err)
			out := make([]byte, n)
			require.NoError(t, block.DecompressInto(kind, file[start:i], out))
			plain = append(plain, out...)
		}
		i += block.TrailerLen - 1
		sum = 0
		start = i + 1
	}
	return plain
}

// holders returns the kinds of the files below dir that hold the secret, such as state/.blob.
func holders(t *testing.T, dir, secret string) (kinds []string) {
	t.Helper()
	require.NoError(t, fs.WalkDir(os.DirFS(dir), ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		file, _ := os.ReadFile(filepath.Join(dir, path)) // A running member may have deleted it.
		if bytes.Contains(file, []byte(secret)) || bytes.Contains(decompressed(t, file), []byte(secret)) {
			kinds = append(kinds, strings.TrimPrefix(filepath.Dir(path), "member/")+"/"+filepath.Ext(path))
		}
		return nil
	}))
	slices.Sort(kinds)
	return slices.Compact(kinds)
}

// newSecret returns a text that compresses, so that a search of the raw files misses it.
func newSecret() string { return strings.Repeat(rand.Text(), 4) }

func (m *member) defragment() {
	m.t.Helper()
	_, err := m.Defragment(m.t.Context(), m.Endpoint())
	require.NoError(m.t, err)
}

func TestPurgeErasesEveryFile(t *testing.T) {
	t.Parallel()
	var all []*member
	for _, s := range server.RunCluster(t, server.Config{Binary: server.PebbledashOnly(t).Path}, 3) {
		all = append(all, connect(t, s))
	}
	m := all[0]
	absent := all[2]
	await(t, "timestamps, which the history needs", func() bool {
		m.addPlane("/k8s")
		out, _ := m.try("history", "versions", "namespaces/kube-system", "-w", "json")
		return strings.Contains(out, `"time"`)
	})
	secret := newSecret()
	kept := newSecret()
	write := func() {
		m.put("/k8s/secrets/shop/small", object("Secret", "small", secret))
		m.put("/k8s/secrets/shop/large", object("Secret", "large", strings.Repeat(secret, 8)))
		m.put("/k8s/configmaps/shop/kept", object("ConfigMap", "kept", kept))
	}
	m.put("/k8s/pods/shop/neighbour", strings.Repeat("shares a blob file", 5000))
	write()
	write()
	m.compact()
	for _, each := range all {
		each.defragment()
		each.awaitLog("rewrote the state")
		require.Subset(t, holders(t, each.DataDir(), secret), []string{"history/.sst", "raft/.log", "state/.blob", "state/.sst"})
	}
	before := t.TempDir()
	after := t.TempDir()
	m.run("backup", "create", "--repository="+before)
	require.NotEmpty(t, holders(t, before, secret))
	_, err := absent.Stop()
	require.NoError(t, err)
	m.put("/k8s/secrets/shop/small", "k8s:enc:aescbc:v1:k:ciphertext")
	m.put("/k8s/configmaps/shop/kept", object("ConfigMap", "kept", "new"))
	m.wantFailure("1 of these Secrets are not encrypted", "history", "purge", "secrets", "-A")
	m.wantFailure("--all-namespaces", "history", "purge", "secrets", "--yes")
	m.wantFailure("no such object", "history", "purge", "secrets/typo", "-n", "shop", "--yes")
	m.delete("/k8s/secrets/shop/large")

	m.wantFailure("member m3 cannot erase the values now", "history", "purge", "secrets", "-A", "--dry-run")
	out, err := m.try("history", "purge", "secrets", "-A", "--yes", "--repository="+before)
	require.Error(t, err)
	for _, want := range []string{"m1: erased", "m2: erased", "m3: NOT ERASED", "These 1 backups"} {
		require.Contains(t, out, want)
	}
	require.Empty(t, holders(t, m.DataDir(), secret))
	require.NoError(t, absent.Restart(t.Context()))
	absent.awaitLog("erased purged values")
	m.run("backup", "create", "--repository="+after)
	m.run("backup", "verify", "--repository="+after)
	require.Empty(t, holders(t, after, secret))
	require.Contains(t, m.run("history", "versions", "secrets/small", "-n", "shop"), "erased by")
	require.Contains(t, m.run("history", "versions", "configmaps/kept", "-n", "shop", "-w", "yaml"), kept)
	for _, each := range all {
		require.NoError(t, each.Kill())
		require.Empty(t, holders(t, each.DataDir(), secret))
		m.run("verify", each.DataDir())
	}
}

func TestBackupAfterDefragmentLacksCompactedValues(t *testing.T) {
	t.Parallel()
	m := start(t)
	secret := newSecret()
	repository := t.TempDir()
	m.put("/registry/secrets/shop/db", strings.Repeat(secret, 8))
	m.put("/registry/pods/shop/neighbour", strings.Repeat("shares a blob file", 5000))
	m.defragment()
	require.Contains(t, holders(t, m.DataDir(), secret), "state/.blob")
	m.delete("/registry/secrets/shop/db")
	m.compact()
	m.defragment()
	m.awaitLog("rewrote the state")
	m.run("backup", "create", "--repository="+repository)
	require.Empty(t, holders(t, repository, secret))
}

func TestPurgeSelection(t *testing.T) {
	t.Parallel()
	m := start(t, "--etcd-prefix=/*", "--history-retention=24h,configmaps#0")
	m.awaitLog("all members support a newer format level")
	keys := []string{"/a/secrets/shop/db", "/a/secrets/shop/db2", "/a/secrets/shop2/db", "/b/secrets/shop/db", "/c/registry/secrets/shop/db"}
	m.addPlane("/c/registry")
	for _, key := range append(keys, "/a/configmaps/gone/c") {
		m.put(key, object("Secret", "db", "leaked"))
		m.delete(key)
	}
	purge := func(args string) []string { return strings.Fields("history purge --yes " + args) }
	wantLeft := func(n int) {
		t.Helper()
		for i, key := range keys {
			require.Equal(t, i >= len(keys)-n, strings.Contains(m.run("history", "versions", key, "-w", "yaml"), "leaked"), key)
		}
	}
	for args, want := range map[string]string{
		"/a/secrets/ -n shop":                      "not within the namespace",
		"/a/secrets/shop2/db -n shop":              "not within the namespace",
		"secrets,nodes -n shop --etcd-prefix=/a":   "not within the namespace",
		"/a/secrets/ --namespace=":                 "must not be empty",
		"/a/secrets/shop/ -A":                      "--all-namespaces",
		"/b/secrets/ --etcd-prefix=/a":             "not below",
		"secrets -A":                               "several control planes (/a, /b, /c/registry)",
		"secrets -A --etcd-prefix=/c":              "nothing was purged",
		"/a/secrets":                               "add a slash",
		"/*/secrets/":                              "no wildcard",
		"secrets db typo -n shop --etcd-prefix=/a": "nothing was purged",
	} {
		m.wantFailure(want, purge(args)...)
	}
	require.Contains(t, m.run(purge("/a/secrets/ /a/secrets/shop/db --dry-run")...), "would erase 3 old values")
	wantLeft(len(keys))
	for i, args := range []string{
		"secrets/db -n shop --etcd-prefix=/a", "secrets -n shop --etcd-prefix=/a", "secrets -A --etcd-prefix=/a", "/b/secrets/shop/ -n shop",
	} {
		require.Contains(t, m.run(purge(args)...), "erased 1 old values\nRestart every kube-apiserver", args)
		wantLeft(len(keys) - 1 - i)
	}
	require.Contains(t, m.run(purge("/a/secrets/shop2/db")...), "already erased")
	// The history has no trace of the ConfigMap, so only the record of its purge tells it from a typo.
	m.compact()
	m.wantFailure("--allow-unmatched", purge("/a/configmaps/gone/c")...)
	m.run(purge("/a/configmaps/gone/c --allow-unmatched")...)
	require.Contains(t, m.run(purge("/a/configmaps/gone/c")...), "already erased")

	require.Contains(t, m.page("planes"), "all keys are in the group core")
	m.awaitLog("Kubernetes keeps its objects below /c/registry")
}

func TestPurgesReachRolledBackMember(t *testing.T) {
	t.Parallel()
	servers := server.RunCluster(t, server.Config{Binary: server.PebbledashOnly(t).Path}, 3)
	m := connect(t, servers[2])
	volume := t.TempDir()
	secret := newSecret()
	await(t, "timestamps, which the history needs", func() bool {
		m.addPlane("/registry")
		out, _ := m.try("history", "versions", "namespaces/kube-system", "-w", "json")
		return strings.Contains(out, `"time"`)
	})
	for name, text := range map[string]string{"first": secret, "second": secret, "other": "stays"} {
		m.put("/registry/secrets/default/"+name, object("Secret", name, text))
		m.delete("/registry/secrets/default/" + name)
	}
	m.compact()
	// A repair keeps the history only if the old files show that they belong to this cluster.
	await(t, "the member's note of its peers", func() bool {
		seen, _ := os.ReadFile(filepath.Join(m.DataDir(), "member", "SEEN")) // It might not exist yet.
		return bytes.Contains(seen, []byte(`"born"`))
	})
	whileStopped := func(change func() error) {
		_, err := m.Stop()
		require.NoError(t, err)
		require.NoError(t, change())
		require.NoError(t, m.Restart(t.Context()))
	}
	whileStopped(func() error { return os.CopyFS(volume, os.DirFS(m.DataDir())) })
	require.Contains(t, holders(t, volume, secret), "history/.sst")
	await(t, "the connections to all members", func() bool {
		_, err := m.try("history", "purge", "secrets/first", "--yes")
		return err == nil
	})
	m.run("history", "purge", "secrets/second", "--yes")
	whileStopped(func() error { return errors.Join(os.RemoveAll(m.DataDir()), os.CopyFS(m.DataDir(), os.DirFS(volume))) })
	history := filepath.Join(m.DataDir(), "member", "history")
	await(t, "the purge of the old history", func() bool {
		_, err := os.Stat(filepath.Join(history, "PURGED"))
		return err == nil
	})
	require.Empty(t, holders(t, history, secret))
	require.NotEmpty(t, holders(t, history, "stays"))
}

// A version that is current at a purge is not erased. It must also outlast a repetition of that purge.
func TestResumedPurgeKeepsVersionThatWasCurrent(t *testing.T) {
	t.Parallel()
	const key = "/registry/secrets/default/db"
	m := start(t)
	m.awaitLog("all members support a newer format level")
	m.put(key, object("Secret", "db", "leaked"))
	m.put(key, object("Secret", "db", "rotated"))
	obstacle := filepath.Join(m.DataDir(), "member", "damaged", "copy")
	require.NoError(t, os.MkdirAll(obstacle, 0o700))
	m.wantFailure(obstacle, "history", "purge", key, "--yes")
	m.put(key, object("Secret", "db", "latest"))
	m.compact()

	_, err := m.Stop()
	require.NoError(t, err)
	require.NoError(t, os.Remove(obstacle))
	require.NoError(t, m.Restart(t.Context()))
	m.awaitLog("erased purged values from this member's files")
	versions := m.run("history", "versions", key, "-w", "yaml")
	require.Contains(t, versions, "rotated")
	require.NotContains(t, versions, "leaked")
}

func TestDryRunOfPurgeFailsLikeRealRun(t *testing.T) {
	t.Parallel()
	const key = "/registry/secrets/default/db"
	servers := server.RunCluster(t, server.Config{Binary: server.PebbledashOnly(t).Path}, 2)
	m := connect(t, servers[0])
	m.put(key, object("Secret", "db", "leaked"))
	m.put(key, object("Secret", "db", "rotated"))
	require.Contains(t, m.run("history", "purge", key, "--dry-run"), "would erase 1 old values")
	wantFailure := func(want string, args ...string) {
		t.Helper()
		for _, flag := range []string{"--dry-run", "--yes"} {
			m.wantFailure(want, append([]string{"history", "purge", flag}, args...)...)
		}
	}
	wantFailure("at most 32 KiB", key, "/"+strings.Repeat("k", 33<<10), "--allow-unmatched")
	obstacle := filepath.Join(servers[1].DataDir(), "member", "stray", "copy")
	require.NoError(t, os.MkdirAll(obstacle, 0o700))
	wantFailure("member m2 cannot erase the values now: "+obstacle, key)
}
