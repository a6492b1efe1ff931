package group

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// These keys of core's log are part of the file format, and should not be changed.
const (
	hardStateRow = "\x00\x01h\x00"
	truncatedRow = "\x00\x01t\x00"
)

func entryRow(index byte) string { return string([]byte{0, 1, 'e', 0, 0, 0, 0, 0, 0, 0, index, 0}) }

// openRows returns a database with the entries 2 to 4 of core, as the first release stores them.
func openRows(t *testing.T) *engine.DB {
	t.Helper()
	db := openDB(t, engine.NewMem(), "log", func(err error) { t.Error(err) })
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	for key, row := range map[string]string{
		truncatedRow: "\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01",
		hardStateRow: "\x08\xac\x02\x10\x02\x18\x03",
		entryRow(2):  "\x02\x00" + "2.2 ",
		entryRow(3):  "\x02\x00" + "3.2 ",
		entryRow(4):  "\xac\x02\x02" + "4.300 data",
	} {
		require.NoError(t, db.Set([]byte(key), []byte(row), engine.NoSync))
	}
	return db
}

func TestReadRows(t *testing.T) {
	log, err := OpenLog(NewRowLogs(openRows(t)), mvcc.CoreGroup)
	require.NoError(t, err)
	require.Equal(t, "(1.1 2.2 3.2 4.300]", render(t, log))
	entries, err := log.Entries(4, 5, 1<<62)
	require.NoError(t, err)
	require.Equal(t, raftpb.EntryConfChangeV2, entries[0].GetType())
	require.Equal(t, "4.300 data", string(entries[0].GetData()))
	hard, _, err := log.InitialState()
	require.NoError(t, err)
	require.Equal(t, []uint64{300, 2, 3}, []uint64{hard.GetTerm(), hard.GetVote(), hard.GetCommit()})
	require.ErrorContains(t, log.Truncate(2), "can only be read")
}

// TestDamagedLog opens logs with various kinds of corruption.
func TestDamagedLog(t *testing.T) {
	for _, c := range []struct {
		name, key string
		// row is nil to delete the key.
		row  []byte
		want string
	}{
		{"an entry is missing", entryRow(3), nil, "group: the log is damaged: entry 4 follows entry 2"},
		{"the first entry is missing", entryRow(2), nil, "the log is damaged: entry 3 follows entry 1"},
		{"an entry is cut short", entryRow(3), []byte{2}, "cannot decode the entry at database key 000165"},
		{"an entry is empty", entryRow(3), []byte{}, "cannot decode the entry at database key 000165"},
		{"a term goes back", entryRow(4), []byte{1, 0}, "group: the log is damaged: entry 4 has term 1, but the previous entry has term 2"},
		{"a key is cut short", "\x00\x01e\x09\x00", []byte{2, 0}, "cannot decode the entry at database key 000165"},
		{"the truncated index", truncatedRow, []byte{5}, "group: the stored start position of the raft log is damaged: 05"},
		{"the hard state", hardStateRow, []byte{0xff}, "group: cannot decode the stored raft HardState"},
	} {
		t.Run(c.name, func(t *testing.T) {
			db := openRows(t)
			require.NoError(t, db.Delete([]byte(c.key), engine.NoSync))
			if c.row != nil {
				require.NoError(t, db.Set([]byte(c.key), c.row, engine.NoSync))
			}
			_, err := OpenLog(NewRowLogs(db), mvcc.CoreGroup)
			require.ErrorContains(t, err, c.want)
		})
	}
}

// TestLogDamagedWhileOpen removes entries from a log after it was opened.
func TestLogDamagedWhileOpen(t *testing.T) {
	db := openRows(t)
	log, err := OpenLog(NewRowLogs(db), mvcc.CoreGroup)
	require.NoError(t, err)
	require.NoError(t, db.Delete([]byte(entryRow(3)), engine.NoSync))
	_, err = log.Entries(2, 5, 1<<62)
	require.ErrorContains(t, err, "group: cannot read the raft log: the log is damaged: found entry 4 instead of 3")
	require.NoError(t, db.Delete([]byte(entryRow(4)), engine.NoSync))
	_, err = log.Entries(2, 5, 1<<62)
	require.ErrorContains(t, err, "group: cannot read the raft log: the log is damaged: entry 3 is missing")
}
