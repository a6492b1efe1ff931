package mvcc

import (
	"hash/crc32"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestJoinChecksums compares joinChecksums with the checksum of the concatenated input.
func TestJoinChecksums(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		text := make([]byte, rng.IntN(5000))
		for i := range text {
			text[i] = byte(rng.Uint32())
		}
		cut := rng.IntN(len(text) + 1)
		first := crc32.Checksum(text[:cut], castagnoli)
		second := crc32.Checksum(text[cut:], castagnoli)
		require.Equal(t, crc32.Checksum(text, castagnoli), joinChecksums(first, second, int64(len(text)-cut)), "%d of %d", cut, len(text))
	}
}
