package member_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestTableVersion sends writes and reads with an outdated table version. Every member must refuse them, even a member
// that has not applied the newer version yet.
func TestTableVersion(t *testing.T) {
	c := newCluster(t, 3, steady)
	b := member.TableVersion{Table: "of-test"}
	var err error
	b.Version, err = c.nodes[0].WriteRecords(t.Context(), b.Table, 0, nil)
	require.NoError(t, err)
	for i := range 60 {
		writer, asker := c.nodes[i%3], c.nodes[(i+1+i/3%2)%3]
		version, err := writer.WriteRecords(t.Context(), b.Table, b.Version, []mvcc.RecordWrite{{Key: "k", Value: []byte{byte(i)}}})
		require.NoError(t, err)
		before := writer.Revision()
		key := fmt.Appendf(nil, "/registry/pods/%d", i)

		_, err = asker.Do(t.Context(), &evaluate.Put{Key: key, Value: []byte("v")}, b)
		require.ErrorIs(t, err, evaluate.ErrRecordsChanged)
		_, err = asker.Read(t.Context(), &evaluate.Range{Key: key}, false, b)
		require.ErrorIs(t, err, evaluate.ErrRecordsChanged)
		res, err := asker.Read(t.Context(), &evaluate.Range{Key: key}, false, member.TableVersion{})
		require.NoError(t, err)
		require.Zero(t, res.Count, "a put that was checked against an older version took effect")
		require.Equal(t, before, res.Revision)

		b.Version = version
		res, err = asker.Do(t.Context(), &evaluate.Put{Key: key, Value: []byte("v")}, b)
		require.NoError(t, err)
		require.Equal(t, before+1, res.Revision)
		res, err = asker.Read(t.Context(), &evaluate.Range{Key: key}, false, b)
		require.NoError(t, err)
		require.EqualValues(t, 1, res.Count)
		_, err = asker.Read(t.Context(), &evaluate.Range{Key: key}, true, b)
		require.NoError(t, err)
	}
}
