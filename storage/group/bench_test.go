package group

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// BenchmarkEntry measures evaluating up to 64 puts into one entry, and compressing the entry.
func BenchmarkEntry(b *testing.B) {
	const clients = 64
	random := make([]byte, 4<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(random)
	words := make([]byte, len(random))
	for i := range words {
		words[i] = 'a' + random[i]%16
	}
	for _, values := range []struct {
		name string
		all  []byte
	}{{"random", random}, {"words", words}} {
		for _, size := range []int{256, 1 << 10, 16 << 10, 100 << 10, 1 << 20} {
			b.Run(fmt.Sprintf("%s/%d", values.name, size), func(b *testing.B) {
				r := startReplica(b, engine.NewMem())
				defer r.stop(b)
				revision := int64(1)
				eval := evaluate.New(r.store, 0, evaluate.Config{Leases: r.observer, Next: func() int64 { revision++; return revision }})
				var c compressor
				together := max(1, min(clients, maxEntryBytes/size))
				ops := make([]evaluate.Put, together)
				keys := make([][]byte, together)
				for i := range keys {
					keys[i] = fmt.Appendf(nil, "/registry/pods/default/%06d", i)
				}
				b.ReportAllocs()
				for b.Loop() {
					data := appendHeader(c.buffer(together*(size+128)), 1, 1)
					prefix := len(data)
					eval.Begin(data)
					for i := range ops {
						at := int(revision) * 7919 % (len(random) - size)
						ops[i] = evaluate.Put{Key: keys[i], Value: values.all[at:][:size]}
						_, err := eval.Do(b.Context(), &ops[i])
						require.NoError(b, err)
					}
					data, _ = eval.Seal(prefix)
					if data = c.pack(data); len(data) < size/4 {
						b.Fatalf("an entry has %d bytes", len(data))
					}
					eval.Applied()
				}
			})
		}
	}
}
