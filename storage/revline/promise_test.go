package revline

import (
	"encoding/binary"
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func promise(closed int64, indexes ...uint64) Promise {
	return Promise{Epoch: 1, Closed: closed, Indexes: indexes}
}

// TestPromise checks that the sequencer's promise ends before the first unapplied revision, and carries the current
// applied indexes.
func TestPromise(t *testing.T) {
	r := newRig(2, nil)
	_, ok := r.Promise()
	require.False(t, ok)
	r.begin(t, 7)
	p, ok := r.Promise()
	require.True(t, ok)
	require.Equal(t, Promise{Epoch: 7, Closed: 1, Indexes: []uint64{2, 2}}, p)
	r.next(0)
	r.next(1)
	r.apply(1, 3)
	p, _ = r.Promise()
	require.Equal(t, Promise{Epoch: 7, Closed: 1, Indexes: []uint64{2, 3}}, p)
	r.apply(0, 2)
	p, _ = r.Promise()
	require.Equal(t, Promise{Epoch: 7, Closed: 3, Indexes: []uint64{3, 3}}, p)
	r.End()
	_, ok = r.Promise()
	require.False(t, ok)
}

// TestAddPromise checks that a promise raises the closed revision only once the promise's indexes are applied. The
// order in which promises arrive must not matter.
func TestAddPromise(t *testing.T) {
	r := newRig(2, nil)
	r.AddPromise(promise(9, 5, 5))
	r.AddPromise(promise(4, 2, 1))
	r.AddPromise(promise(6, 2, 3))
	require.Equal(t, [2]int64{1, 1}, r.currentAndClosed())
	r.apply(0, 3)
	require.Equal(t, [2]int64{4, 4}, r.currentAndClosed())
	require.Len(t, r.promises, 2, "reached promises are dropped")
	r.AddPromise(promise(3, 9, 9)) // Revision 3 is already closed.
	require.Len(t, r.promises, 2)
	r.apply(1, 5, 6)
	require.Equal(t, [2]int64{6, 6}, r.currentAndClosed())
	r.apply(0, 7, 8, 9)
	require.Equal(t, [2]int64{6, 6}, r.currentAndClosed())
	r.AddPromise(promise(7, 3, 3)) // These indexes are already applied.
	require.Equal(t, [2]int64{7, 7}, r.currentAndClosed())
	r.apply(1, 10, 11)
	require.Equal(t, [2]int64{9, 9}, r.currentAndClosed())
	require.Empty(t, r.promises)

	// A promise for a different number of groups is ignored. So is every promise that arrives while this member is
	// the sequencer.
	r.AddPromise(promise(50, 1))
	r.AddPromise(promise(50, 1, 1, 1))
	r.begin(t, 2)
	require.Equal(t, [2]int64{11, 11}, r.currentAndClosed())
	r.AddPromise(promise(50, 1, 1))
	require.Equal(t, [2]int64{11, 11}, r.currentAndClosed())
	r.End()
	require.Equal(t, [2]int64{11, 11}, r.currentAndClosed())
	// Beginning an epoch drops all earlier promises.
	r.AddPromise(promise(60, 100, 100))
	r.begin(t, 3)
	require.Empty(t, r.promises)
}

// TestPromisesAreBounded checks that a lagging member keeps the oldest promises and the newest one.
func TestPromisesAreBounded(t *testing.T) {
	r := newRig(1, nil)
	for i := range uint64(200) {
		r.AddPromise(promise(int64(10+i), 10+i))
	}
	require.Len(t, r.promises, maxPromises)
	r.groups[0].Index = 10 + maxPromises - 2
	r.apply(0, 2)
	require.EqualValues(t, 10+maxPromises-2, r.Closed())
	require.Len(t, r.promises, 1)
	r.groups[0].Index = 208
	r.apply(0, 209)
	require.EqualValues(t, 209, r.Closed())
}

func TestPromiseCoding(t *testing.T) {
	for _, p := range []Promise{
		{Epoch: 0, Closed: 1, Indexes: []uint64{}},
		{Epoch: 1, Closed: 1, Indexes: []uint64{0}},
		{Epoch: 300, Closed: 1 << 40, Indexes: []uint64{1, 300, math.MaxUint64}},
		{Epoch: math.MaxUint64, Closed: math.MaxInt64, Indexes: []uint64{7, 7, 7, 7}},
	} {
		data := p.Append([]byte("before"))
		got, err := DecodePromise(data[6:], len(p.Indexes))
		require.NoError(t, err)
		require.Equal(t, p, got)
		for n := range data[6:] {
			_, err := DecodePromise(data[6:6+n], len(p.Indexes))
			require.ErrorIs(t, err, errBadPromise, "the first %d bytes", n)
		}
		_, err = DecodePromise(append(data[6:], 0), len(p.Indexes))
		require.ErrorIs(t, err, errBadPromise)
		_, err = DecodePromise(data[6:], len(p.Indexes)+1)
		require.ErrorIs(t, err, errBadPromise)
	}
	// The encoding is fixed, because members may run different versions.
	require.Equal(t, "\xac\x02\x05\x01\x02", string(Promise{Epoch: 300, Closed: 5, Indexes: []uint64{1, 2}}.Append(nil)))
	for _, closed := range []uint64{0, 1 << 63, math.MaxUint64} {
		data := binary.AppendUvarint(binary.AppendUvarint(nil, 1), closed)
		_, err := DecodePromise(data, 0)
		require.ErrorIs(t, err, errBadPromise)
	}
	_, err := DecodePromise([]byte(strings.Repeat("\xff", 20)), 1)
	require.ErrorIs(t, err, errBadPromise)
}

func FuzzDecodePromise(f *testing.F) {
	f.Add([]byte{}, 0)
	f.Add(Promise{Epoch: 300, Closed: 5, Indexes: []uint64{1, 2}}.Append(nil), 2)
	f.Add([]byte(strings.Repeat("\xff", 12)), 1)
	f.Fuzz(func(t *testing.T, data []byte, groups int) {
		groups = max(0, groups%16)
		p, err := DecodePromise(data, groups)
		if err != nil {
			return
		}
		require.Positive(t, p.Closed)
		require.Len(t, p.Indexes, groups)
		again, err := DecodePromise(p.Append(nil), groups)
		require.NoError(t, err)
		require.Equal(t, p, again)
	})
}
