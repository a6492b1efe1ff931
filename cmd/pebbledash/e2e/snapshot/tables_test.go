package snapshot

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/cockroachkvs"
	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// compactedBytes returns the number of bytes that a member's LSM compactions have written.
func compactedBytes(t *testing.T, url string) float64 {
	t.Helper()
	page, err := server.Fetch(t.Context(), nil, url+"/metrics")
	require.NoError(t, err)
	m := regexp.MustCompile(`(?m)^pebbledash_engine_compacted_bytes_total\{database="state"\} (.*)$`).FindStringSubmatch(page)
	require.NotNil(t, m)
	n, err := strconv.ParseFloat(m[1], 64)
	require.NoError(t, err)
	return n
}

// count counts the files in dir that match pattern and satisfy matchFn. matchFn must close the file.
func count(t *testing.T, dir, pattern string, matchFn func(*testing.T, vfs.File, objstorage.Readable) bool) (n int) {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, pattern))
	require.NoError(t, err)
	for _, path := range paths {
		f, err := vfs.Default.Open(path)
		require.NoError(t, err)
		source, err := sstable.NewSimpleReadable(f)
		require.NoError(t, err)
		if matchFn(t, f, source) {
			n++
		}
	}
	return n
}

// isPackedTable reports whether an sstable has blocks with the compression that the current version of
// Pebbledash uses.
func isPackedTable(t *testing.T, _ vfs.File, source objstorage.Readable) bool {
	t.Helper()
	r, err := sstable.NewReader(t.Context(), source, sstable.ReaderOptions{
		Comparer: &cockroachkvs.Comparer, KeySchemas: sstable.MakeKeySchemas(&cockroachkvs.KeySchema),
	})
	require.NoError(t, err)
	p, err := r.ReadPropertiesBlock(t.Context(), nil)
	require.NoError(t, err)
	require.NoError(t, r.Close())
	return strings.Contains(p.CompressionStats, sstable.FastestCompression.DataBlocks.String())
}

// arePackedValues reports whether a blob file is compressed with sstable.FastestCompression. It examines only the last
// block of values.
func arePackedValues(t *testing.T, f vfs.File, source objstorage.Readable) bool {
	t.Helper()
	r, err := blob.NewFileReader(t.Context(), source, blob.FileReaderOptions{})
	require.NoError(t, err)
	kind := make([]byte, block.TrailerLen) // the trailer of the last block, just before the index
	_, err = f.ReadAt(kind, int64(r.IndexHandle().Offset)-block.TrailerLen)
	require.NoError(t, err)
	require.NoError(t, r.Close())
	return block.CompressionIndicator(kind[0]).Algorithm() == sstable.FastestCompression.ValueBlocks.Algorithm
}

// TestReleasedReadsTables checks that the previous release can read sstables that the current version has written and
// merged. A downgrade must be possible until all members are upgraded.
func TestReleasedReadsTables(t *testing.T) {
	today := server.PebbledashOnly(t).Path
	old := server.PreviousRelease(t)
	urls := newMemberURLs(t, 2)
	folder := filepath.Join(t.TempDir(), "m")
	// A long election timeout keeps the leader stable on a busy machine.
	args := []string{"--memtable-mib=4", "--heartbeat-interval=500", "--election-timeout=5000"}
	members := startAll(t, old, folder, urls, args...)
	t.Cleanup(func() {
		for _, m := range members {
			server.End(t, m)
		}
	})
	then := func(binary string) {
		t.Helper()
		var err error
		members[1], err = launch(t.Context(), binary, folder+"1", urls, 1, args...)
		require.NoError(t, err)
	}

	stop(t, members[1])
	then(today)
	c := client(t, urls[1].client, "")
	state := filepath.Join(folder+"1", "member", "state")
	text := strings.Repeat("Kubernetes' objects compress well. ", 3000)
	const folders = 7
	for i := 0; i < folders || compactedBytes(t, urls[1].client) == 0; i++ {
		require.Less(t, i, 1000, "no LSM compaction has run")
		var some []clientv3.Op
		for j := range 10 {
			key := fmt.Sprint(groupPrefixes[j%len(groupPrefixes)], i%folders, "/", j)
			some = append(some, clientv3.OpPut(key, fmt.Sprint(i, text)), clientv3.OpPut(key+"/short", fmt.Sprint(i, text[:200])))
		}
		_, err := c.Txn(t.Context()).Then(some...).Commit()
		require.NoError(t, err)
	}
	want, err := c.Get(t.Context(), "\x00", clientv3.WithFromKey())
	require.NoError(t, err)
	require.Len(t, want.Kvs, 20*folders)

	stop(t, members[1])
	require.NotZero(t, count(t, state, "*.sst", isPackedTable))
	require.NotZero(t, count(t, state, "*.blob", arePackedValues))
	run(t, old, "verify", folder+"1")
	then(old)
	c = client(t, urls[1].client, "") // a new client has no reconnect backoff
	is, err := c.Get(t.Context(), "\x00", clientv3.WithFromKey())
	require.NoError(t, err)
	require.Equal(t, want.Kvs, is.Kvs)
	var hashes []uint32
	for _, u := range urls {
		_, err := client(t, u.client, "").Get(t.Context(), "x") // a linearizable read makes the member catch up
		require.NoError(t, err)
		r, err := c.HashKV(t.Context(), u.client, want.Header.Revision)
		require.NoError(t, err)
		hashes = append(hashes, r.Hash)
	}
	require.Equal(t, hashes[0], hashes[1])
}
