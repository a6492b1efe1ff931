package mvcc

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// limitedLender lends up to maxBytes.
type limitedLender struct{ maxBytes, lentBytes int }

func (l *limitedLender) Borrow(bytes int) bool {
	if bytes > l.maxBytes {
		return false
	}
	l.lentBytes = max(l.lentBytes, bytes)
	return true
}

func (l *limitedLender) Resize(bytes int) { l.lentBytes = bytes }

func TestBatchesFollowReaderAndMemory(t *testing.T) {
	lender := &limitedLender{maxBytes: batchCopies * 4 * minBatchBytes}
	bt := batcher{maxBytes: minBatchBytes}
	next := func(hasWaited bool) {
		bt.resize(lender, hasWaited, &rowBatch{data: make([]byte, 0, bt.maxBytes)})
	}
	next(false)
	require.Zero(t, lender.lentBytes, "a slow reader needs no larger batches")
	for range 5 {
		next(true)
	}
	require.Equal(t, 4*minBatchBytes, bt.maxBytes)
	lender.maxBytes = 0
	next(true)
	require.Equal(t, minBatchBytes, bt.maxBytes)
	require.Positive(t, lender.lentBytes, "a large batch is still in use")
	next(true)
	require.Zero(t, lender.lentBytes)
}
