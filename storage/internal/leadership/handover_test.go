package leadership

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func FuzzFitness(f *testing.F) {
	f.Add(fitness{[]uint64{1, 300}, time.Second}.encode())
	f.Add([]byte{1, 2})
	f.Fuzz(func(t *testing.T, b []byte) {
		if want, ok := decodeFitness(b, 2); ok {
			got, _ := decodeFitness(want.encode(), 2)
			require.Equal(t, want, got)
		}
	})
}
