package group

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// sameEntry compares two entries. It treats nil and empty slices as equal.
func sameEntry(t *testing.T, want, got entry) {
	t.Helper()
	require.Equal(t, string(want.effects), string(got.effects))
	require.Equal(t, string(want.others), string(got.others))
	want.effects = nil
	want.others = nil
	got.effects = nil
	got.others = nil
	require.Equal(t, want, got)
}

func TestEntry(t *testing.T) {
	for _, n := range []uint64{0, 1, 127, 300, 1 << 40, math.MaxUint64} {
		for _, effects := range []string{"", "x", "\x00\xff effects"} {
			for _, e := range []entry{
				{kind: KindFence, epoch: n},
				{kind: KindEffects, epoch: n, number: n / 2, effects: []byte(effects)},
				{kind: KindDecision, epoch: n, number: n / 2, effects: []byte(effects), others: []byte("others")},
				{kind: KindDecision, epoch: n, number: n / 2, effects: []byte(effects)},
				{kind: KindCompletion, epoch: n, number: n / 2, id: n / 3, effects: []byte(effects)},
				{kind: KindPiece, epoch: n, number: n / 2, id: n / 3, effects: []byte(effects)},
				{kind: KindEnd, epoch: n, number: n / 2, id: n / 3, effects: []byte(effects)},
			} {
				got, err := decodeEntry(e.encode())
				require.NoError(t, err)
				sameEntry(t, e, got)
			}
			want := entry{kind: KindEffects, epoch: n, number: 7, effects: []byte(effects)}
			require.Equal(t, want.encode(), append(appendHeader(nil, n, 7), effects...))
		}
	}
}

// TestCompress checks that entries are compressed if that saves space, and decode to the original.
func TestCompress(t *testing.T) {
	random := make([]byte, 5000)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(random)
	var compressor compressor
	var before, wasBefore []byte
	for _, c := range []struct {
		effects []byte
		smaller bool
	}{
		{nil, false},
		{bytes.Repeat([]byte("a"), minCompressBytes/2), false},
		{bytes.Repeat([]byte("a"), minCompressBytes), true},
		{bytes.Repeat([]byte("some words "), 100_000), true},
		{random, false},
		{append(random, bytes.Repeat([]byte("a"), 400)...), false},
	} {
		e := entry{kind: KindDecision, epoch: 1 << 40, number: 7, effects: c.effects, others: []byte("others")}
		data := e.encode()
		small := compressor.compress(data)
		require.Equal(t, c.smaller, len(small) < len(data))
		require.Equal(t, wasBefore, before, "returned entries are not reused")
		before = small
		wasBefore = bytes.Clone(small)
		got, err := decodeEntry(small)
		require.NoError(t, err)
		sameEntry(t, e, got)
		for n := range min(len(small), 100) {
			if c.smaller {
				_, err := decodeEntry(small[:n])
				require.Error(t, err)
			}
		}
	}
	// A short entry that claims a huge uncompressed length is rejected.
	_, err := decodeEntry(append([]byte{compressedFormat}, binary.AppendUvarint(nil, 1<<30)...))
	require.ErrorContains(t, err, "(5 bytes) declares an invalid uncompressed size of 1073741824")
}

// TestLooksRandom checks that S2 compression is skipped only for incompressible data.
func TestLooksRandom(t *testing.T) {
	rng := rand.NewChaCha8([32]byte{2})
	for n := minBytesToSample; n < 2<<20; n = n*5/4 + 1 {
		random := make([]byte, n)
		_, _ = rng.Read(random)
		require.True(t, looksRandom(random), "%d bytes", n)
		numbers := bytes.Clone(random)
		for i := range numbers {
			if i%4 >= 2 { // 16-bit values in 32-bit words
				numbers[i] = 0
			}
		}
		require.False(t, looksRandom(numbers), "%d bytes", n)
		copy(random[n/2:], bytes.Repeat([]byte(`{"kind":"Pod","name":"а"}`), n))
		require.False(t, looksRandom(random), "%d bytes", n)
		var c compressor
		require.Less(t, len(c.compress(random)), n)
	}
}

// TestEntryBuffersAreNotReused checks that an entry's buffer is not reused while the log or an observer refers to it.
// The buffer must also have little spare capacity.
func TestEntryBuffersAreNotReused(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	r.log.setAlone(false) // Make the log cache its entries.
	rng := rand.New(rand.NewPCG(3, 0))
	random := make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{3}).Read(random)
	want := map[int64][]byte{}
	for range 200 {
		ps := make([]*Proposal, 1+rng.IntN(5))
		values := make([][]byte, len(ps))
		told := make(chan struct{})
		var left atomic.Int64
		left.Store(int64(len(ps)))
		audience := listener(func(ps []*Proposal) {
			if left.Add(-int64(len(ps))) == 0 {
				close(told)
			}
		})
		words := rng.IntN(2) == 0
		size := 1 << rng.IntN(17)
		for i := range ps {
			at := rng.IntN(len(random) - size)
			values[i] = random[at:][:size]
			if words {
				values[i] = bytes.Repeat([]byte{byte('a' + at%26)}, size)
			}
			ps[i] = &Proposal{}
			ps[i].Set(t.Context(), &evaluate.Put{Key: fmt.Append(nil, i), Value: values[i]}, &audience)
		}
		r.DoAsync(ps)
		<-told
		for i, p := range ps {
			res, err := p.Outcome()
			require.NoError(t, err)
			want[res.Revision] = values[i]
		}
	}
	require.Len(t, r.observer.events, len(want))
	for _, e := range r.observer.events {
		require.True(t, bytes.Equal(want[e.Kv.ModRevision], e.Kv.Value), "revision %d", e.Kv.ModRevision)
	}
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	require.NotEmpty(t, r.log.tail)
	for _, e := range r.log.tail {
		require.LessOrEqual(t, cap(e.Data), len(e.Data)*3/2+2*minCompressBytes)
	}
}

// TestEntryOfAnyLength checks that decoding has no size limit. If the decoder rejected an entry that is already
// in the log, every restart would fail.
func TestEntryOfAnyLength(t *testing.T) {
	const (
		repeats = 64
		each    = 1<<24 - 1 + 1<<16 + 4
	)
	const length = 1 + 4 + repeats*each
	require.Greater(t, length, 1<<30)
	header := appendHeader(nil, 300, 2)
	data := binary.AppendUvarint([]byte{compressedFormat}, uint64(len(header)+length))
	// Build the S2 data by hand, from three parts:
	//  1. A literal that holds the entry's header and the byte "e".
	//  2. A copy operation with length 4 and offset 1.
	//  3. Many repeat operations, each of the maximum length.
	data = append(append(data, byte(len(header))<<2), header...)
	data = append(data, 'e', 1, 1)
	data = append(data, bytes.Repeat([]byte{7<<2 | 1, 0, 0xff, 0xff, 0xff}, repeats)...)
	e, err := decodeEntry(data)
	require.NoError(t, err)
	require.Len(t, e.effects, length)
	require.Equal(t, uint64(2), e.number)
	require.Equal(t, byte('e'), e.effects[length-1])
}

// TestEntryEncodingIsStable pins the encoding of entries. A different encoding needs a new format byte.
func TestEntryEncodingIsStable(t *testing.T) {
	for _, c := range []struct {
		e    entry
		data string
	}{
		{entry{kind: KindFence, epoch: 300}, "\x01\x02\xac\x02"},
		{entry{kind: KindEffects, epoch: 300, number: 2, effects: []byte("e")}, "\x01\x01\xac\x02\x02e"},
		{
			entry{kind: KindDecision, epoch: 300, number: 2, effects: []byte("own"), others: []byte("others")},
			"\x01\x03\xac\x02\x02\x03ownothers",
		},
		{entry{kind: KindCompletion, epoch: 300, number: 2, id: 5, effects: []byte("e")}, "\x01\x04\xac\x02\x02\x05e"},
		{entry{kind: KindPiece, epoch: 300, number: 2, id: 5, effects: []byte("e")}, "\x01\x05\xac\x02\x02\x05e"},
		{entry{kind: KindEnd, epoch: 300, number: 2, id: 5, effects: []byte("e")}, "\x01\x06\xac\x02\x02\x05e"},
	} {
		require.Equal(t, c.data, string(c.e.encode()))
	}
}

func TestEntryRefused(t *testing.T) {
	for _, e := range []entry{
		{kind: KindFence, epoch: 300},
		{kind: KindEffects, epoch: 300, number: 300},
		{kind: KindDecision, epoch: 300, number: 300, effects: bytes.Repeat([]byte("e"), 200)},
		{kind: KindCompletion, epoch: 300, number: 300, id: 300},
	} {
		data := e.encode()
		for n := range data {
			_, err := decodeEntry(data[:n])
			require.ErrorIs(t, err, errShortEntry, "kind %d, the first %d bytes", e.kind, n)
		}
	}
	for data, want := range map[string]string{
		"\x03\x01\x01\x01":                      "unknown entry format 3 or kind 1",
		"\x01\x00\x01\x01":                      "unknown entry format 1 or kind 0",
		"\x01\x07\x01\x01":                      "unknown entry format 1 or kind 7",
		"\x01\x02\x01x":                         "a fence entry must have no payload, but this entry has one",
		"\x01\x01" + strings.Repeat("\xff", 11): "the raft entry is too short",
		"\x01\x03\x01\x01\x04own":               "the raft entry is too short",
	} {
		_, err := decodeEntry([]byte(data))
		require.ErrorContains(t, err, want, "%q", data)
	}
}

func FuzzDecodeEntry(f *testing.F) {
	f.Add([]byte{})
	f.Add([]byte{1})
	for _, kind := range []Kind{KindEffects, KindFence, KindDecision, KindCompletion, KindPiece, KindEnd} {
		e := entry{kind: kind, epoch: 300, number: 2, id: 3, effects: []byte("effects"), others: []byte("others")}
		if kind == KindFence {
			e.effects = nil
			e.others = nil
		}
		f.Add(e.encode())
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		e, err := decodeEntry(data)
		if err != nil {
			return
		}
		again, err := decodeEntry(e.encode())
		require.NoError(t, err)
		sameEntry(t, e, again)
	})
}
