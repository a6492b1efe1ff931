package bolt

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math"
)

// PageSize is the page size of the written files.
const PageSize = 4096

const (
	magic   = 0xED0CDAED
	version = 2

	headerLen  = 16
	elementLen = 16
	metaLen    = 64

	kindBranch   = 0x01
	kindLeaf     = 0x02
	kindMeta     = 0x04
	kindFreelist = 0x10

	flagBucket = 0x01

	freelistPage = 2
	firstPage    = 3

	// maxKey and maxValue are bbolt's limits.
	maxKey            = 32768
	maxValue          = math.MaxInt32 - 2
	minBranchElements = 2

	// maxWasteDivisor limits the unused space in a leaf to 1/maxWasteDivisor of the leaf's size. The last leaf of a
	// tree is exempt.
	maxWasteDivisor = 16
)

// Layout describes a bbolt file before it is written. [Plan] computes it.
type Layout struct {
	root uint64
	// endPage is the first page after the last bucket. Only pages of the tree of bucket names follow.
	endPage uint64
	pages   uint64
}

// Size returns the length of the file.
func (l Layout) Size() int64 { return int64(l.pages) * PageSize }

// Plan computes the layout of a file with the rows that addRows produces.
func Plan(addRows func(*Writer) error) (Layout, error) {
	w := &Writer{next: firstPage}
	return w.run(addRows)
}

// Write writes the file to out. The layout must come from [Plan], and addRows must produce the same rows as it did for
// Plan.
func Write(out io.Writer, l Layout, addRows func(*Writer) error) error {
	w := &Writer{out: out, next: firstPage, plannedEndPage: l.endPage}
	for i := range uint64(2) {
		w.writeMeta(l, i)
	}
	w.header(freelistPage, kindFreelist, 0, 1)
	w.flush(w.buf)
	w.flush(zeros[len(w.buf):])
	got, err := w.run(addRows)
	if err == nil && got != l {
		err = fmt.Errorf("bolt: the written layout %+v differs from the planned layout %+v", got, l)
	}
	return err
}

// Writer receives the rows of a file. Buckets must arrive in name order, and the rows of a bucket in key order. A
// Writer is not safe for concurrent use.
type Writer struct {
	// out receives the file's bytes. It is nil in [Plan], which only computes the layout.
	out  io.Writer
	next uint64
	err  error

	// plannedEndPage is the number of the first page after the buckets, as computed by [Plan]. If the buckets end
	// earlier, padding fills the gap. The field is 0 during Plan.
	plannedEndPage uint64
	// names is the top-level tree, which lists the buckets.
	names tree
	// rows is the tree of the current bucket.
	rows tree
	// name is the current bucket's name.
	name     []byte
	inBucket bool

	buf []byte
}

func (w *Writer) run(fill func(*Writer) error) (Layout, error) {
	if err := fill(w); err != nil {
		return Layout{}, err
	}
	end := w.closeBucket(w.plannedEndPage)
	root := w.finish(&w.names, 0)
	return Layout{root: root, endPage: end, pages: w.next}, w.err
}

// Bucket begins a bucket; the rows that follow are in it.
func (w *Writer) Bucket(name string) error {
	w.closeBucket(0)
	w.name = append(w.name[:0], name...)
	w.inBucket = true
	return w.err
}

// closeBucket finishes the current bucket. If the bucket ends before page number endPage, padding fills the gap. It
// returns the first page after the bucket.
func (w *Writer) closeBucket(endPage uint64) (end uint64) {
	if !w.inBucket {
		return w.next
	}
	w.inBucket = false
	root := w.finish(&w.rows, endPage)
	end = w.next // Adding the name may write pages of w.names.
	row := binary.LittleEndian.AppendUint64(make([]byte, 0, 16), root)
	row = binary.LittleEndian.AppendUint64(row, 0) // the bucket's sequence number
	w.put(&w.names, flagBucket, w.name, len(row), func(dst []byte) []byte { return append(dst, row...) })
	return end
}

// Set adds a row to the bucket.
func (w *Writer) Set(key, value []byte) error {
	return w.Put(key, len(value), func(dst []byte) []byte { return append(dst, value...) })
}

// maxReserveKey is the maximum key length that Reserve accepts. It ensures that several keys fit into a branch page.
const maxReserveKey = 512

// Reserve sets aside enough pages for the current bucket, given its number of rows and the total bytes of their keys
// and values. This is cheaper than adding every row. Reserve is allowed only during the dry run that computes the
// layout ([Plan]).
func (w *Writer) Reserve(rows, bytes int64, maxKey int) error {
	switch {
	case !w.inBucket || w.out != nil:
		return errors.New("bolt: Reserve must be called during Plan, inside a bucket")
	case maxKey > maxReserveKey:
		return fmt.Errorf("bolt: cannot reserve pages: a key is too long: got %d bytes, want at most %d",
			maxKey, maxReserveKey)
	}
	// Assume the worst case, in which 1/maxWasteDivisor of every leaf page is unused.
	const used = PageSize - PageSize/maxWasteDivisor - headerLen
	total := uint64(bytes) + uint64(rows)*elementLen
	// Add two pages: the division rounds down, and the last leaf may be almost empty.
	leaves := total/used + 2
	w.next += leaves
	// Reserve the branch pages, level by level. Writer.push leaves one slot free in each branch page, so subtract 1
	// from a page's capacity.
	full := uint64(PageSize-headerLen)/uint64(elementLen+maxKey) - 1
	for n := min(leaves, uint64(rows)); n > 1; {
		n = (n-1)/full + 1
		w.next += n
	}
	return w.err
}

// Put adds a row whose value has the given size. The callback appendValue must append that value to dst. Put does not
// retain the callback. During [Plan] only the size matters, so the callback is not called.
func (w *Writer) Put(key []byte, size int, appendValue func(dst []byte) []byte) error {
	if !w.inBucket {
		return errors.New("bolt: cannot add a row before the first bucket")
	}
	w.put(&w.rows, 0, key, size, appendValue)
	return w.err
}

func (w *Writer) put(t *tree, flags uint32, key []byte, size int, value func([]byte) []byte) {
	if w.err != nil {
		return
	}
	l := &t.leaf
	switch {
	case len(key) == 0 || len(key) > maxKey:
		w.err = fmt.Errorf("bolt: invalid key length %d", len(key))
	case size > maxValue:
		w.err = fmt.Errorf("bolt: a value of %d bytes is too large", size)
	case t.last != nil && bytes.Compare(t.last, key) >= 0:
		w.err = fmt.Errorf("bolt: keys are out of order: key %x follows key %x", key, t.last)
	}
	if w.err != nil {
		return
	}
	// If the row does not fit, either start a new leaf or extend this leaf with overflow pages. To avoid wasting space,
	// start a new leaf only if this one is nearly full.
	pages := roundUp(l.size())
	newSize := l.size() + elementLen + len(key) + size
	if l.count > 0 && newSize > pages && (pages-l.size())*maxWasteDivisor <= pages {
		w.push(t, 0, l.first, w.writeLeaf(l, 0))
	}
	if l.count == 0 {
		l.first = append(l.first[:0], key...)
	}
	t.last = append(t.last[:0], key...)
	l.count++
	l.bytes += len(key) + size
	if w.out == nil {
		return
	}
	l.elements = append(l.elements, leafElement{flags, uint32(len(key)), uint32(size)})
	l.data = append(l.data, key...)
	before := len(l.data)
	l.data = value(l.data)
	if n := len(l.data) - before; n != size {
		w.err = fmt.Errorf("bolt: a value does not have its declared size: got %d bytes, want %d", n, size)
	}
}

// tree holds the unwritten pages of a B+ tree: the rightmost page of each level.
type tree struct {
	leaf leaf
	// branches holds the unwritten branch page of each level above the leaves, lowest level first.
	branches []branch
	// last is the greatest key so far; nil if there is none.
	last []byte
}

type leaf struct {
	first []byte
	count int
	// bytes counts the bytes of keys and values.
	bytes int
	// elements and data hold the leaf page's contents. They stay empty during [Plan], which only measures.
	elements []leafElement
	data     []byte
}

type leafElement struct{ flags, key, value uint32 }

func (l *leaf) size() int { return headerLen + l.count*elementLen + l.bytes }

type branch struct {
	elements []branchElement
	size     int
}

type branchElement struct {
	key  []byte
	page uint64
}

func (e branchElement) size() int { return elementLen + len(e.key) }

// push adds a child page to the branch at the given level.
func (w *Writer) push(t *tree, level int, key []byte, page uint64) {
	if level == len(t.branches) {
		t.branches = append(t.branches, branch{size: headerLen})
	}
	e := branchElement{bytes.Clone(key), page}
	b := &t.branches[level]
	if n := len(b.elements); b.size+e.size() > PageSize && n > minBranchElements {
		// A branch needs at least two elements, so also move the full page's last element to the new page.
		last := b.elements[n-1]
		b.elements = b.elements[:n-1]
		first := b.elements[0].key
		page := w.writeBranch(b, 0)
		b.elements = append(b.elements[:0], last)
		b.size = headerLen + last.size()
		w.push(t, level+1, first, page)
		b = &t.branches[level] // The recursive call may have reallocated t.branches.
	}
	b.elements = append(b.elements, e)
	b.size += e.size()
}

// finish writes the tree's remaining pages, resets the tree, and returns the root's page number. It pads the tree with
// empty pages up to endPage, so that the file matches its planned layout.
func (w *Writer) finish(t *tree, endPage uint64) uint64 {
	endPageAt := func(level int) uint64 {
		if level == len(t.branches) {
			return endPage
		}
		return 0
	}
	first := bytes.Clone(t.leaf.first)
	page := w.writeLeaf(&t.leaf, endPageAt(0))
	for level := 0; level < len(t.branches); level++ {
		w.push(t, level, first, page)
		b := &t.branches[level]
		first = b.elements[0].key
		page = w.writeBranch(b, endPageAt(level+1))
	}
	t.branches = t.branches[:0]
	t.last = nil
	return page
}

func (w *Writer) writeLeaf(l *leaf, endPage uint64) (page uint64) {
	size := l.size()
	page = w.begin(kindLeaf, l.count, size, endPage)
	if w.out != nil {
		at := l.count * elementLen // the offset from the current element to its key
		for _, e := range l.elements {
			for _, v := range [...]uint32{e.flags, uint32(at), e.key, e.value} {
				w.buf = binary.LittleEndian.AppendUint32(w.buf, v)
			}
			at += int(e.key) + int(e.value) - elementLen
		}
		w.flush(w.buf)
		w.flush(l.data)
		w.pad(page, size)
	}
	l.count = 0
	l.bytes = 0
	l.elements = l.elements[:0]
	l.data = l.data[:0]
	if cap(l.data) > maxKeptBytes {
		l.data = nil
	}
	return page
}

// maxKeptBytes is the capacity above which a leaf's buffer is dropped instead of being reused. It has room for a
// value of etcd's default limit, 1.5 MiB.
const maxKeptBytes = 2 << 20

func (w *Writer) writeBranch(b *branch, endPage uint64) (page uint64) {
	size := headerLen
	for _, e := range b.elements {
		size += e.size()
	}
	page = w.begin(kindBranch, len(b.elements), size, endPage)
	if w.out != nil {
		at := len(b.elements) * elementLen
		for _, e := range b.elements {
			w.buf = binary.LittleEndian.AppendUint32(w.buf, uint32(at))
			w.buf = binary.LittleEndian.AppendUint32(w.buf, uint32(len(e.key)))
			w.buf = binary.LittleEndian.AppendUint64(w.buf, e.page)
			at += len(e.key) - elementLen
		}
		for _, e := range b.elements {
			w.buf = append(w.buf, e.key...)
		}
		w.flush(w.buf)
		w.pad(page, size)
	}
	b.elements = b.elements[:0]
	b.size = headerLen
	return page
}

// begin allocates enough pages to hold the given size, and writes the first page's header to w.buf. If endPage is not
// 0, it allocates all pages up to, but not including, endPage.
func (w *Writer) begin(kind uint16, count, size int, endPage uint64) (page uint64) {
	page = w.next
	w.next += uint64(roundUp(size) / PageSize)
	if endPage > 0 && w.next > endPage && w.err == nil {
		w.err = fmt.Errorf("bolt: the buckets exceed their planned size: %d pages planned, %d needed", endPage, w.next)
	}
	w.next = max(w.next, endPage)
	w.header(page, kind, count, w.next-page)
	return page
}

// header encodes a page header into w.buf, and discards the buffer's old contents.
func (w *Writer) header(page uint64, kind uint16, count int, pages uint64) {
	w.buf = binary.LittleEndian.AppendUint64(w.buf[:0], page)
	w.buf = binary.LittleEndian.AppendUint16(w.buf, kind)
	w.buf = binary.LittleEndian.AppendUint16(w.buf, uint16(count))
	w.buf = binary.LittleEndian.AppendUint32(w.buf, uint32(pages-1))
}

func (w *Writer) writeMeta(l Layout, page uint64) {
	w.header(page, kindMeta, 0, 1)
	at := len(w.buf)
	for _, v := range [...]uint32{magic, version, PageSize, 0} {
		w.buf = binary.LittleEndian.AppendUint32(w.buf, v)
	}
	// The page number serves as the transaction ID. bbolt reads the meta page with the greater ID.
	for _, v := range [...]uint64{l.root, 0, freelistPage, l.pages, page} {
		w.buf = binary.LittleEndian.AppendUint64(w.buf, v)
	}
	sum := fnv.New64a()
	_, _ = sum.Write(w.buf[at:])
	w.buf = binary.LittleEndian.AppendUint64(w.buf, sum.Sum64())
	w.flush(w.buf)
	w.flush(zeros[len(w.buf):])
}

func (w *Writer) flush(b []byte) {
	if w.err == nil {
		_, w.err = w.out.Write(b)
	}
}

var zeros [PageSize]byte

// pad writes zeros up to page w.next. The caller has just written size bytes, starting at the given page.
func (w *Writer) pad(page uint64, size int) {
	w.flush(zeros[:roundUp(size)-size])
	for range w.next - page - uint64(roundUp(size)/PageSize) {
		w.flush(zeros[:])
	}
}

func roundUp(size int) int { return (size + PageSize - 1) / PageSize * PageSize }
