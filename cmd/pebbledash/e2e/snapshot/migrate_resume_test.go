package snapshot

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// do sends requests one after another.
func do(t *testing.T, c *clientv3.Client, ops ...clientv3.Op) {
	t.Helper()
	for _, op := range ops {
		_, err := c.Do(t.Context(), op)
		require.NoError(t, err)
	}
}

// waitForText waits until a file contains one of the texts, and returns its content.
func waitForText(t *testing.T, path string, texts ...string) (content string) {
	t.Helper()
	require.Eventually(t, func() bool {
		all, _ := os.ReadFile(path)
		content = string(all)
		return slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(content, text) })
	}, testTimeout, 20*time.Millisecond, "%q in %s", texts, path)
	return content
}

func (m *migration) finish() (string, error) {
	return m.try(append([]string{"finish"}, m.flags...)...)
}

// eachSource runs a migration test twice: with etcd as the source, and with Pebbledash as the source.
func eachSource(t *testing.T, test func(t *testing.T, b binaries, from, to string)) {
	t.Helper()
	b := findBinaries(t)
	for name, binary := range map[string]string{"etcd": b.etcd, "pebbledash": b.pebbledash} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			from := newMemberURLs(t, 1)
			to := newMemberURLs(t, 1)
			startNew(t, binary, from)
			startNew(t, b.pebbledash, to)
			test(t, b, from[0].client, to[0].client)
		})
	}
}

// TestMigrationResumesAfterCompactions checks that a killed migration resumes without copying anything twice. After
// each kill, the source changes keys that were already copied, and then compacts.
func TestMigrationResumesAfterCompactions(t *testing.T) {
	t.Parallel()
	eachSource(t, testResumes)
}

func testResumes(t *testing.T, b binaries, from, to string) {
	t.Helper()
	const (
		large  = 256 << 10
		values = 56
		rounds = 3
	)
	source := client(t, from, "")
	dst := client(t, to, "")
	key := func(round int, name string) string { return fmt.Sprint(groupPrefixes[round], "/", name) }
	var leases []clientv3.LeaseID
	for round := range rounds {
		lease, err := source.Grant(t.Context(), 3600)
		require.NoError(t, err)
		leases = append(leases, lease.ID)
		do(t, source, clientv3.OpPut(key(round, "leased"), "1", clientv3.WithLease(lease.ID)))
		for _, name := range []string{"changed", "back", "back later", "deleted last"} {
			do(t, source, clientv3.OpPut(key(round, name), "1"))
		}
		for i := range 12 {
			// These keys are deleted later. Create so many that the migration has to split their deletion over several
			// revisions.
			var puts []clientv3.Op
			for j := range 100 {
				puts = append(puts, clientv3.OpPut(key(round, fmt.Sprint("many/", i, "/", j)), "1"))
			}
			do(t, source, clientv3.OpTxn(nil, puts, nil))
		}
	}
	for i := range values {
		do(t, source, clientv3.OpPut(fmt.Sprint("large/", i), strings.Repeat("v", large)))
	}
	filled := revisionOf(t, source)

	var budget atomic.Int64
	m := newMigration(t, b, from, relay(t, to, func(method string, size int) bool {
		return method != "Mirror" || budget.Add(-int64(size)) >= 0
	}))
	for round := range rounds {
		budget.Store(large * values / 2)
		before := revisionOf(t, dst)
		kill, _ := m.start()
		// Kill migrate during its initial copy. In the last round, kill it after it has caught up instead.
		if round < rounds-1 {
			require.Eventually(t, func() bool { return revisionOf(t, dst) > before }, testTimeout, 20*time.Millisecond)
			require.Less(t, revisionOf(t, dst), filled)
		} else {
			waitForText(t, m.output, "in step")
		}
		kill()
		_, err := source.Revoke(t.Context(), leases[round])
		require.NoError(t, err)
		do(t, source,
			clientv3.OpPut(key(round, "changed"), "2"), clientv3.OpPut(key(round, "changed"), "3"),
			clientv3.OpDelete(key(round, "many/"), clientv3.WithPrefix()),
			clientv3.OpDelete(key(round, "back"), clientv3.WithPrefix()), clientv3.OpPut(key(round, "back"), "2"),
			clientv3.OpDelete(key(round, "deleted last")))
		_, err = source.Compact(t.Context(), revisionOf(t, source), clientv3.WithCompactPhysical())
		require.NoError(t, err)
		if round < rounds-1 {
			// Skip the put in the last round, to test a source that is compacted at its newest revision.
			do(t, source, clientv3.OpPut(key(round, "back later"), "2"))
		}
	}
	budget.Store(large)
	out, err := m.finish()
	require.NoError(t, err, out)

	var keys [2]string
	for i, c := range []*clientv3.Client{source, dst} {
		r, err := c.Get(t.Context(), "\x00", clientv3.WithFromKey(), clientv3.WithKeysOnly())
		require.NoError(t, err)
		l, err := c.Leases(t.Context())
		require.NoError(t, err)
		keys[i] = fmt.Sprint(r.Header.Revision, r.Kvs, l.Leases)
	}
	require.Equal(t, keys[0], keys[1])
	repository := filepath.Join(t.TempDir(), "repository")
	backup(t, b.pebbledash, to, repository)
	run(t, b.pebbledash, "backup", "verify", "--repository="+repository)
}

// TestSecondMigrationWaitsForTheCopy starts a second migrate process in the same work directory during the initial
// copy. The second process must wait.
func TestSecondMigrationWaitsForTheCopy(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	from, to := startPair(t, b)
	source := client(t, from[0].client, "")
	do(t, source, clientv3.OpPut("a", "1"))
	held := make(chan struct{})
	release := sync.OnceFunc(func() { close(held) })
	defer release()
	m := newMigration(t, b, from[0].client, relay(t, to[0].client, func(method string, _ int) bool {
		if method == "Mirror" {
			<-held
		}
		return true
	}))
	m.start()
	waitForText(t, m.output, "replaying")
	do(t, source, clientv3.OpPut("a", "2"))
	m.start()
	waitForText(t, m.output, "is still copying")
	release()
	// Two "migrate" processes are running. The source is past revision 2, so neither must report "in step" at that
	// revision.
	require.NotContains(t, waitForText(t, m.output, "in step"), "in step at revision 2")
}
