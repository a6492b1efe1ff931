package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
)

// A Pace is called with the size of each part of a file that a check has read. It may sleep. An error ends the check.
type Pace func(bytes int) error

// IsDataFile reports whether name is that of a table or a blob file. These files never change.
func IsDataFile(name string) bool {
	return strings.HasSuffix(name, tableSuffix) || strings.HasSuffix(name, blobSuffix)
}

// CheckFile verifies every checksum of a table or blob file. It returns a [FileError] if the file is damaged.
func CheckFile(fs FS, path string, pace Pace) error {
	f, err := fs.Open(path)
	if err != nil {
		return Damaged(path, err)
	}
	defer func() { _ = f.Close() }() // Nothing was written.
	list := tableBlocks
	if strings.HasSuffix(path, blobSuffix) {
		list = blobBlocks
	}
	blocks, err := list(f)
	if err != nil {
		return Damaged(path, err)
	}
	var buf []byte
	for _, h := range blocks {
		if buf, err = readBlock(f, h, buf); err != nil {
			return Damaged(path, fmt.Errorf("at byte %d: %w", h.Offset, err))
		}
		if err := pace(len(buf)); err != nil {
			return err
		}
	}
	return nil
}

// readBlock reads and verifies a block with its trailer. It reuses buf.
func readBlock(f File, h block.Handle, buf []byte) ([]byte, error) {
	n := int(h.Length) + block.TrailerLen
	buf = slices.Grow(buf[:0], n)[:n]
	if _, err := f.ReadAt(buf, int64(h.Offset)); err != nil {
		return buf, err
	}
	return buf, checkBlock(buf)
}

// borrowedFile is a file that Pebble's readers cannot close.
type borrowedFile struct{ File }

// Close implements File.
func (borrowedFile) Close() error { return nil }

func borrow(f File) (objstorage.Readable, error) { return sstable.NewSimpleReadable(borrowedFile{f}) }

// tableLayout returns the locations of a table's blocks.
func tableLayout(f File) (*sstable.Layout, error) {
	readable, err := borrow(f)
	if err != nil {
		return nil, err
	}
	opts := &pebble.Options{}
	setTableOptions(opts)
	opts.EnsureDefaults()
	r, err := sstable.NewReader(context.Background(), readable, opts.MakeReaderOptions())
	if err != nil {
		return nil, err
	}
	l, err := r.Layout()
	return l, errors.Join(err, r.Close())
}

// tableBlocks lists the blocks of a table. Pebble's ValidateBlockChecksums would skip those with older versions
// (pebblefaults.TestValidationSkipsValueBlocks).
func tableBlocks(f File) (blocks []block.Handle, err error) {
	l, err := tableLayout(f)
	if err != nil {
		return nil, err
	}
	for _, h := range l.Data {
		blocks = append(blocks, h.Handle)
	}
	for _, h := range l.Filter {
		blocks = append(blocks, h.Handle)
	}
	blocks = slices.Concat(blocks, l.Index, l.ValueBlock, []block.Handle{
		l.TopIndex, l.RangeDel, l.RangeKey, l.ValueIndex, l.BlobReferenceIndex, l.Properties, l.MetaIndex,
	})
	return slices.DeleteFunc(blocks, func(h block.Handle) bool { return h.Length == 0 }), nil
}

// blobBlocks verifies the footer and the index of a blob file, and lists its other blocks.
func blobBlocks(f File) (blocks []block.Handle, err error) {
	readable, err := borrow(f)
	if err != nil {
		return nil, err
	}
	r, err := blob.NewFileReader(context.Background(), readable, blob.FileReaderOptions{})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	index, err := r.ReadIndexBlock(context.Background(), block.NoReadEnv, nil)
	if err != nil {
		return nil, err
	}
	defer index.Release()
	// The index has a column with the offset of each block, and one more offset for the end of the last.
	const (
		headerBytes   = 4
		offsetsColumn = 1
	)
	d := colblk.DecodeBlock(index.BlockData(), headerBytes)
	offsets := colblk.DecodeColumn(&d, offsetsColumn, d.Rows()+1, colblk.DataTypeUint, colblk.DecodeUnsafeUints)
	for i := range d.Rows() {
		blocks = append(blocks, block.Handle{Offset: offsets.At(i), Length: offsets.At(i+1) - offsets.At(i) - block.TrailerLen})
	}
	return blocks, nil
}
