package evaluate

import (
	"slices"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// keyRuns is a list of changed keys that can be searched by range. Keys often arrive in sorted runs, so a lookup does
// one binary search per run.
type keyRuns struct {
	keys []string
	// starts holds the index at which each sorted run begins.
	starts []int
}

func (k *keyRuns) add(key string) {
	if n := len(k.keys); n == 0 || k.keys[n-1] >= key {
		k.starts = append(k.starts, n)
	}
	k.keys = append(k.keys, key)
}

// reset empties k. It reuses the slices unless they are large.
func (k *keyRuns) reset() {
	if len(k.keys) > maxReusedKeys {
		*k = keyRuns{}
		return
	}
	clear(k.keys)
	k.keys = k.keys[:0]
	k.starts = k.starts[:0]
}

// appendIn finds the keys within the span, and appends them to dst.
func (k *keyRuns) appendIn(dst []string, span mvcc.Span) []string {
	if span.Empty() {
		return dst
	}
	lower := string(span.Key)
	upper := string(span.End)
	for i, start := range k.starts {
		end := len(k.keys)
		if i+1 < len(k.starts) {
			end = k.starts[i+1]
		}
		run := k.keys[start:end]
		if run[len(run)-1] < lower || (span.End != nil && run[0] >= upper) {
			continue
		}
		from, _ := slices.BinarySearch(run, lower)
		to := len(run)
		if span.End != nil {
			to, _ = slices.BinarySearch(run, upper)
		}
		dst = append(dst, run[from:to]...)
	}
	return dst
}
