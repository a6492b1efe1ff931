package etcddir

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/snapshot"
)

func snapFile(store []byte) []byte {
	snap := appendData(nil, 1, store)
	return appendData(numbers(uint64(checksum(0, snap))), 2, snap)
}

func confChange(kind, id uint64, fields string) []byte {
	return appendData(numbers(0, kind, id), 4, fmt.Appendf(nil, `{"id":%d,%s}`, id, fields))
}

func TestV2Members(t *testing.T) {
	stale := []snapshot.Member{{ID: 1, Name: "one", PeerURLs: []string{"a"}}, {ID: 2, PeerURLs: []string{"b"}}, {ID: 9}}
	store, err := encodeV2Store(stale[:2])
	require.NoError(t, err)
	var c chain
	log := c.file(1, 1)
	for i, change := range [][]byte{
		confChange(changeUpdate, 1, `"peerURLs":["moved"]`),
		confChange(changeUpdate, 1, `"peerURLs":["b"]`), // rejected
		numbers(0, changeRemove, 2),
		confChange(changeAdd, 2, `"peerURLs":["b"]`), // rejected
		confChange(changeAddLearner, 3, `"peerURLs":["b"],"isLearner":true`),
		confChange(changeAddLearner, 4, `"peerURLs":["d"],"isLearner":true`), // rejected
		confChange(changeAdd, 3, `"isPromote":true`),
		numbers(0, changeRemove, 1), // not applied yet
	} {
		log = c.append(log, kindEntry, appendData(numbers(1, 1, uint64(i+2)), 4, change))
	}
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, SnapName), 0o700))
	for name, content := range map[string][]byte{
		fmt.Sprintf(logFileFormat, 0, 0):          log,
		fmt.Sprintf("snap/"+snapFileFormat, 1, 1): snapFile(store),
		fmt.Sprintf("snap/"+snapFileFormat, 1, 5): []byte("damaged"),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	for _, version := range []string{"3.5.0", "3.0.0", ""} {
		d := &Dir{memberDir: dir, walDir: dir, Cluster: snapshot.Cluster{Index: 8, Version: version, Members: stale}}
		require.NoError(t, d.LoadMembers(t.Context()))
		require.Equal(t, []snapshot.Member{{ID: 1, Name: "one", PeerURLs: []string{"moved"}}, {ID: 3, PeerURLs: []string{"b"}}}, d.Cluster.Members)
	}
}

func FuzzV2Members(f *testing.F) {
	f.Add([]byte(`{"Root":{"Children":{"0":{"Children":{"members":{"Children":{"1":null}}}}}}}`), confChange(changeAdd, 1, `"name":""`))
	f.Fuzz(func(_ *testing.T, store, change []byte) {
		list, _ := decodeV2Snapshot(snapFile(store))
		_ = list.apply(change, nil)
	})
}
