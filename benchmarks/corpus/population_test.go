package corpus

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"
)

// profile describes values by their mean bytes.
type profile struct {
	raw float64
	// alone is for a value that is compressed alone, and inBatch for one among other objects.
	alone, inBatch float64
	// afterPrevious is the growth of a compressed version if its successor is appended. It is 0 without successors.
	afterPrevious float64
}

// profileOf takes the successive versions of each object.
func profileOf(t *testing.T, objects [][][]byte, batchObjects int) (p profile) {
	t.Helper()
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1))
	require.NoError(t, err)
	packedBytes := func(values ...[]byte) float64 { return float64(len(encoder.EncodeAll(slices.Concat(values...), nil))) }
	var versions, updates float64
	for _, values := range objects {
		for i, value := range values {
			versions++
			p.raw += float64(len(value))
			p.alone += packedBytes(value)
			if i > 0 {
				updates++
				p.afterPrevious += packedBytes(values[i-1], value) - packedBytes(values[i-1])
			}
		}
	}
	const batches = 20
	var batchRaw, batchPacked float64
	random := rand.New(rand.NewPCG(1, 0))
	for range batches {
		var batch [][]byte
		for _, i := range random.Perm(len(objects))[:batchObjects] {
			batch = append(batch, objects[i][random.IntN(len(objects[i]))])
		}
		batchRaw += float64(len(slices.Concat(batch...)))
		batchPacked += packedBytes(batch...)
	}
	p.raw /= versions
	p.alone /= versions
	p.inBatch = p.raw * batchPacked / batchRaw
	p.afterPrevious /= max(updates, 1)
	return p
}

func TestPopulationResemblesCorpus(t *testing.T) {
	// Events are hardly ever updated.
	for prefix, versions := range map[string]int{Pods: 3, Nodes: 3, NodeLeases: 3, Events: 1} {
		t.Run(prefix, func(t *testing.T) {
			population, err := LoadPopulation(prefix)
			require.NoError(t, err)
			var recorded, copies [][][]byte
			for _, s := range population.starts {
				if s.version == 0 {
					recorded = append(recorded, nil)
				}
				last := &recorded[len(recorded)-1]
				*last = append(*last, s.object.versions[s.version].data)
			}
			for i := range 300 {
				var values [][]byte
				for updates := range versions {
					values = append(values, population.Value(i, updates))
				}
				copies = append(copies, values)
			}
			require.Equal(t, copies[7][0], population.Value(7, 0))

			batchObjects := min(len(recorded), 25)
			want := profileOf(t, recorded, batchObjects)
			got := profileOf(t, copies, batchObjects)
			t.Logf("recorded %+.0f, copies %+.0f", want, got)
			require.InEpsilon(t, want.raw, got.raw, 0.05)
			require.InEpsilon(t, want.alone, got.alone, 0.05)
			// Recorded replicas share IDs that copies do not, so a batch of copies can be larger. It must not be smaller.
			require.Greater(t, got.inBatch, 0.95*want.inBatch)
			require.Less(t, got.inBatch, 1.6*want.inBatch)
			if versions > 1 {
				require.InEpsilon(t, want.afterPrevious, got.afterPrevious, 0.25)
			}
		})
	}
}

func BenchmarkPopulation(b *testing.B) {
	pods, err := LoadPopulation(Pods)
	require.NoError(b, err)
	for i := 0; b.Loop(); i++ {
		pods.Value(i, i)
	}
}
