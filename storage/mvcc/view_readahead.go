package mvcc

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// A View returns versions in revision order, but Pebble stores them in key order. To avoid decompressing a block for
// each version, a [batcher] reads many versions at once, in key order.

const (
	// maxBatchBytes limits the size of a batch. A batch with only one row may be larger. Two batches are in memory at a
	// time.
	maxBatchBytes = 32 << 20
	maxBatchRows  = 64 << 10
	// minBatchBytes replaces maxBatchBytes for a view that has borrowed no memory.
	minBatchBytes = 1 << 20
	// batchCopies is the memory of a batcher, in batches. The third is for the lists of rows.
	batchCopies = 3
	// firstBatchRows is the target number of rows in the first batch. Later batches adapt to the size of the rows.
	firstBatchRows = 1 << 10
	// minUnbatchedBytes is the size from which a value in a blob file is not copied into a batch. It fills a block almost
	// alone, so the order of the reads does not matter.
	minUnbatchedBytes = 64 << 10
)

// A Lender has memory that a [View] may use to read ahead. Its methods take the whole size, and do not block.
type Lender interface {
	// Borrow reports whether the view may use, or go on using, the given bytes.
	Borrow(bytes int) bool
	// Resize reports that the view uses only the given bytes.
	Resize(bytes int)
}

// rowBatch holds versions in revision order. For each version it holds the key, and the encoded metadata and value.
type rowBatch struct {
	rows []batchRow
	// data holds the bytes of all keys and encoded versions, concatenated. Each batchRow has offsets into it.
	data []byte
	// maxBytes is the limit under which the batch was filled.
	maxBytes int
}

// claimedBytes returns the size for which the batch's memory is counted. A single row may have exceeded b.maxBytes.
func (b *rowBatch) claimedBytes() int { return max(b.maxBytes, cap(b.data)) }

// batchRow locates the key and value of one revision in a [rowBatch].
type batchRow struct {
	rev Revision
	// store is an index into walk.stores.
	store int
	// These are offsets into rowBatch.data: data[key:rec] is the key, and data[rec:end] is the encoded version.
	// If the version is left out (see minUnbatchedBytes), end is 0.
	key, rec, end int
}

// batcher reads the versions of a [walk] in batches. It is not safe for concurrent use.
type batcher struct {
	w *walk
	// backlog[next:] holds the revisions that were read from the index but are not in a batch yet.
	backlog []batchRow
	next    int
	// keys is one buffer for the user keys of all rows in backlog. Each row has the start and end offsets of its key.
	keys  []byte
	ended bool
	// rows is the target number of rows for the next batch. It adapts to the size of the rows.
	rows int
	// maxBytes limits the size of the next batch.
	maxBytes int
	order    []int
	seek     []byte
}

// read fills b with the next batch of versions. It leaves b empty when none remain.
func (bt *batcher) read(b *rowBatch) error {
	if bt.next == len(bt.backlog) && !bt.ended {
		if err := bt.refill(); err != nil {
			return err
		}
	}
	for n := min(bt.rows, len(bt.backlog)-bt.next); ; n = bt.rows {
		fits, err := bt.fetch(b, bt.backlog[bt.next:bt.next+n])
		if err != nil {
			return err
		}
		if fits {
			bt.next += n
			break
		}
		bt.rows = n / 2
	}
	if len(b.data) < bt.maxBytes/2 {
		bt.rows *= 2
	}
	bt.rows = min(bt.rows, bt.maxBytes/(maxBatchBytes/maxBatchRows))
	return nil
}

// resize chooses the size of the next batch. Larger batches are cheaper to read, which helps only if the reader of the
// versions has had to wait. So a slow client pins little memory.
func (bt *batcher) resize(m Lender, hasWaited bool, other *rowBatch) {
	larger := min(2*bt.maxBytes, maxBatchBytes)
	switch {
	case hasWaited && m.Borrow(batchCopies*larger):
		bt.maxBytes = larger
	case bt.maxBytes > minBatchBytes && !m.Borrow(batchCopies*bt.maxBytes):
		bt.maxBytes = minBatchBytes
	}
	// The other batch is in use, and counts until it is replaced.
	if bt.maxBytes == minBatchBytes && other.claimedBytes() <= minBatchBytes {
		m.Resize(0)
	}
}

// refill lists the next versions to read, and stores their keys and revisions in bt.backlog.
func (bt *batcher) refill() error {
	bt.backlog = bt.backlog[:0]
	bt.next = 0
	bt.keys = bt.keys[:0]
	for len(bt.backlog) < bt.rows {
		if !bt.w.next() {
			bt.ended = true
			return bt.w.err
		}
		row := batchRow{rev: bt.w.rev, store: bt.w.cur.number, key: len(bt.keys)}
		bt.keys = append(bt.keys, bt.w.key...)
		row.rec = len(bt.keys)
		bt.backlog = append(bt.backlog, row)
	}
	return nil
}

// fetch reads the given rows into b, and reports whether they fit in one batch.
func (bt *batcher) fetch(b *rowBatch, rows []batchRow) (fits bool, err error) {
	b.rows = append(b.rows[:0], rows...)
	b.data = b.data[:0]
	key := func(i int) []byte { return bt.keys[rows[i].key:rows[i].rec] }
	bt.order = bt.order[:0]
	for i := range rows {
		bt.order = append(bt.order, i)
	}
	slices.SortFunc(bt.order, func(i, j int) int {
		if c := cmp.Compare(rows[i].store, rows[j].store); c != 0 {
			return c
		}
		// Sort each key's versions newest first, which is the order in which they are stored.
		return cmp.Or(bytes.Compare(key(i), key(j)), cmp.Compare(j, i))
	})
	for n, i := range bt.order {
		if n%stepsPerCheck == 0 {
			if err := bt.w.ctx.Err(); err != nil {
				return false, err
			}
		}
		s := &bt.w.stores[rows[i].store]
		data, err := bt.w.dataOf(s)
		if err != nil {
			return false, err
		}
		bt.seek = s.store.group.dataKey(bt.seek[:0], key(i), rows[i].rev)
		found := data.SeekGE(bt.seek)
		isLeftOut := found && isUnbatched(data)
		var rec []byte
		if !isLeftOut {
			if rec, err = recordAt(data, found, bt.seek, key(i), rows[i].rev); err != nil {
				return false, err
			}
		}
		size := len(b.data) + len(key(i)) + len(rec)
		if size > bt.maxBytes && len(rows) > 1 {
			return false, nil
		}
		if size > cap(b.data) {
			b.data = append(make([]byte, 0, max(min(2*size, bt.maxBytes), size)), b.data...)
		}
		row := &b.rows[i]
		row.key = len(b.data)
		row.rec = row.key + len(key(i))
		b.data = append(append(b.data, key(i)...), rec...)
		if !isLeftOut {
			row.end = size
		}
	}
	return true, nil
}

// isUnbatched reports whether a batch leaves out the iterator's value.
func isUnbatched(data *engine.Iterator) bool {
	value := data.LazyValue()
	return value.Fetcher != nil && value.Len() >= minUnbatchedBytes
}

// each calls fn for every row of a batch. The given walk reads the versions that the batch leaves out.
func (b *rowBatch) each(lookups *walk, fn func(*Version) error) (err error) {
	var v Version
	for i := range b.rows {
		row := &b.rows[i]
		if key := b.data[row.key:row.rec]; row.end > 0 {
			err = v.set(row.rev, key, b.data[row.rec:row.end])
		} else {
			err = lookups.readAt(row.store, key, row.rev, &v)
		}
		if err != nil {
			return err
		}
		if err := fn(&v); err != nil {
			return err
		}
	}
	return nil
}

// eachVersion calls fn for each version that w visits, while another goroutine reads ahead. m may be nil.
func eachVersion(ctx context.Context, w *walk, m Lender, fn func(*Version) error) error {
	lookups, err := w.clone(ctx)
	if err != nil {
		return err
	}
	defer lookups.close()
	// Keep the caller's context, because its cancellation may take a moment to reach the child context below.
	caller := ctx
	ctx, cancel := context.WithCancel(ctx)
	w.ctx = ctx
	free := make(chan *rowBatch, 2)
	full := make(chan *rowBatch)
	for range cap(free) {
		free <- new(rowBatch)
	}
	var failed error // The goroutine below sets this error before it closes its output channel.
	go func() {
		defer close(full)
		r := batcher{w: w, rows: firstBatchRows, maxBytes: maxBatchBytes}
		if m != nil {
			r.maxBytes = minBatchBytes
		}
		hasWaited := false
		var other *rowBatch
		for b := range free {
			if m != nil && other != nil {
				r.resize(m, hasWaited, other)
			}
			other = b
			if b.claimedBytes() > r.maxBytes {
				*b = rowBatch{}
			}
			b.maxBytes = r.maxBytes
			if failed = caller.Err(); failed == nil {
				failed = r.read(b)
			}
			if failed != nil || len(b.rows) == 0 {
				return
			}
			hasWaited = len(free) > 0
			select {
			case full <- b:
			case <-ctx.Done():
				failed = ctx.Err()
				return
			}
		}
	}()
	for b := range full {
		if err == nil {
			err = b.each(lookups, fn)
		}
		if err != nil {
			cancel()
		}
		free <- b
	}
	cancel()
	return cmp.Or(err, failed)
}
