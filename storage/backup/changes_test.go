package backup_test

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// sampleChanges returns a change set with every kind of record, and a description of the set.
func sampleChanges(tb testing.TB) ([]byte, string) {
	tb.Helper()
	head := backup.ChangesHead{After: backup.Mark{Revision: 5}, To: backup.Mark{Revision: 7}, Compacted: 7, Gap: true}
	state := backup.State{
		Leases: []mvcc.Lease{{ID: -1, TTL: 60, Remaining: 3}},
		Tables: []mvcc.Table{{Name: "auth", Version: 2, Rows: []mvcc.RecordWrite{{Key: "k", Value: []byte("v")}}}},
	}
	moments := []mvcc.Moment{{Revision: 7, Time: time.UnixMilli(1e12)}}
	kept := mvcc.Revision{Main: 3, Sub: 1}
	var out bytes.Buffer
	w, err := backup.NewChangesWriter(&out, head, &state, moments)
	require.NoError(tb, err)
	require.NoError(tb, w.AddKept(kept))
	want := fmt.Sprint(state, moments, kept)
	for _, v := range []mvcc.Version{
		{Rev: mvcc.Revision{Main: 7}, Key: []byte("a"), Value: []byte("1"), Head: mvcc.Head{Mod: 7, Create: 2, Version: 4, Lease: -1}},
		{Rev: mvcc.Revision{Main: 7, Sub: 1}, Key: []byte("b"), Tombstone: true},
	} {
		require.NoError(tb, w.Version(&v, 60))
		want += fmt.Sprint(v, 60)
	}
	require.NoError(tb, w.Finish())
	return out.Bytes(), want
}

func describeChanges(data []byte) (string, error) {
	r, err := backup.NewChangesReader(bytes.NewReader(data))
	if err != nil {
		return "", err
	}
	kept, _, err := r.NextKept()
	if err != nil {
		return "", err
	}
	text := fmt.Sprint(r.State, r.Moments, kept)
	err = r.Versions(func(v *mvcc.Version, leaseTTL int64) error {
		text += fmt.Sprint(*v, leaseTTL)
		return nil
	})
	return text, err
}

// TestChanges reads a change set, and checks that the reader rejects each truncation and each flipped bit.
func TestChanges(t *testing.T) {
	data, want := sampleChanges(t)
	got, err := describeChanges(data)
	require.NoError(t, err)
	require.Equal(t, want, got)
	for i := range data {
		_, err := describeChanges(data[:i])
		require.Error(t, err, "cut at %d", i)
		for bit := range 8 {
			changed := bytes.Clone(data)
			changed[i] ^= 1 << bit
			_, err := describeChanges(changed)
			require.Error(t, err, "bit %d of byte %d", bit, i)
		}
	}
	_, err = describeChanges(append(data, 0))
	require.Error(t, err)
}

func FuzzChanges(f *testing.F) {
	data, _ := sampleChanges(f)
	f.Add(data)
	f.Add([]byte("h\xff\xff\xff\xff\x07"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if _, err := describeChanges(data); err == nil {
			_, err := backup.ReadChangesHead(bytes.NewReader(data))
			require.NoError(t, err)
		}
	})
}
