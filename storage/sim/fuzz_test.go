package sim_test

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/sim"
)

// FuzzEvaluate lets the fuzzer choose the requests of a history, how many entries are in flight, and when they are
// applied; every answer must match the model's.
func FuzzEvaluate(f *testing.F) {
	for seed := range uint64(16) {
		rng := rand.New(rand.NewPCG(seed, 3))
		data := make([]byte, 512)
		for i := range data {
			data[i] = byte(rng.Uint32())
		}
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		src := &fuzzSource{data: data, rest: rand.NewPCG(1, 4)}
		target := newStoreTarget(t, 1)
		target.rng = rand.New(src)
		h := sim.NewHistoryFrom(src, target)
		for len(src.data) > 0 {
			require.NoError(t, h.Run(1))
		}
		target.checkRows(h.Model)
		require.NoError(t, target.db.Close())
	})
}

// fuzzSource is a rand.Source that is steered by the fuzzer's input. Each byte of that input becomes the top byte
// of one value, until the input runs out. The top bits determine most random choices.
type fuzzSource struct {
	data []byte
	rest rand.Source
}

func (s *fuzzSource) Uint64() uint64 {
	v := s.rest.Uint64()
	if len(s.data) > 0 {
		v = v>>8 | uint64(s.data[0])<<56
		s.data = s.data[1:]
	}
	return v
}
