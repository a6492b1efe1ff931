package admission

import (
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	// seatBytes is roughly the memory that one seat stands for. A list takes one seat per seatBytes of its answer.
	seatBytes = 256 << 10
	// A list that only counts keys takes one seat per seatKeys keys.
	seatKeys = 10_000
	// keyBytes is the assumed size of each key in a keys-only response.
	keyBytes = 128
	// unknownSeats is the number of seats that a list takes if its size cannot be estimated.
	unknownSeats = 8
	// One list request takes at most 1/listShare of the seats that are reserved for lists.
	listShare = 4
)

// An estimate predicts the size of a list from recent lists. The prediction rises at once but falls slowly.
// Overestimating only makes requests wait, but underestimating costs memory.
type estimate struct {
	// keys is the number of keys in the range, or 0 if not yet known.
	keys atomic.Int64
	// bytes is the average size of a key-value pair, or 0 if not yet known.
	bytes atomic.Int64
}

// record adds a finished list request to the estimate. Its arguments are the number of keys in the range, the number of
// keys returned, and the bytes returned.
func (e *estimate) record(keys, sent, sentBytes int64) {
	updateEstimate(&e.keys, max(keys, 1))
	if sent > 0 {
		updateEstimate(&e.bytes, max(sentBytes/sent, 1))
	}
}

// updateEstimate moves an estimate towards an observed value. Concurrent updates may be lost.
func updateEstimate(value *atomic.Int64, observed int64) {
	if old := value.Load(); observed < old {
		observed = old - max((old-observed)/4, 1)
	}
	value.Store(observed)
}

// EstimatedBytes predicts the total size of the keys and values that r will return. It returns 0 if there is no
// estimate.
func (v *Visit) EstimatedBytes(r *pb.RangeRequest) int {
	if v.listEstimate == nil || v.listEstimate.keys.Load() == 0 {
		return 0
	}
	return (v.listEstimate.width(r) - 1) * seatBytes
}

// width returns the estimated number of seats that a list needs. The result may exceed Limiter.maxWidth.
func (e *estimate) width(r *pb.RangeRequest) int {
	keys := e.keys.Load()
	size := e.bytes.Load()
	// A client may send any limit. Clamp it, so that the arithmetic below cannot overflow.
	limit := min(max(r.Limit, 0), maxLimit)
	if keys == 0 {
		if limit == 0 {
			return unknownSeats
		}
		keys = limit
	}
	scannedKeys := keys
	if limit > 0 {
		keys = min(keys, limit)
	}
	switch {
	case r.CountOnly:
		return int(1 + scannedKeys/seatKeys)
	case r.KeysOnly:
		size = keyBytes
	case size == 0:
		size = seatBytes / 256 // No list has been measured yet, so assume 1 KiB per key-value pair.
	}
	return int(1 + keys*size/seatBytes)
}

// estimateOf returns the size estimate for a list that begins at key.
func (l *Limiter) estimateOf(key []byte, r *resource) *estimate {
	if l.isWhole(key, r) {
		return &r.wholeEstimate
	}
	return &r.partialEstimate
}

// txnWidth returns the total seats needed by a transaction's range reads. maxDepth limits the recursion into nested
// transactions.
func (l *Limiter) txnWidth(r *pb.TxnRequest, maxDepth int) int {
	if maxDepth == 0 {
		return 0
	}
	width := 0
	for _, branch := range [2][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		for _, op := range branch {
			if list := op.GetRequestRange(); len(list.GetRangeEnd()) > 0 {
				width += l.estimateOf(list.Key, l.resourceOf(list.Key)).width(list)
			} else if nested := op.GetRequestTxn(); nested != nil {
				width += l.txnWidth(nested, maxDepth-1)
			}
		}
	}
	return width
}

// RecordListSize records the size of a list response, to improve future estimates. The first argument counts all keys
// in the range, including those beyond the request's limit.
func (v *Visit) RecordListSize(keys, sentKeys, sentBytes int64) {
	if v.listEstimate == nil {
		return
	}
	if v.keysOnly {
		sentKeys = 0 // Record only the count, because the answer does not show the size of the values.
	}
	v.listEstimate.record(keys, sentKeys, sentBytes)
}
