package engine

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math/bits"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// optionsPrefix is the name prefix of the files in which Pebble saves its options.
	optionsPrefix = "OPTIONS-"
	// blobFooterBytes is the size of a blob file's footer, which begins with its checksum.
	blobFooterBytes = 38
	// sumBytes is the size of one of Pebble's checksums. Each block ends with one.
	sumBytes = 4
)

// checkedFS is a file system that reports every failed read of a table or blob file. Pebble 2.1.7 reports only wrong
// checksums in tables. It returns other failures to one reader, and panics if a blob file is missing or has a damaged
// footer (pebblefaults.TestDamagedBlobIsNotReported, pebblefaults.TestDamagedBlobFooterCrashes).
//
// Pass checkedFS as a pointer. Pebble compares file systems with ==, which can panic for struct values.
type checkedFS struct {
	vfs.FS
	onDamage func(error)
}

// Open implements FS.
func (fs *checkedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if strings.HasPrefix(fs.PathBase(name), optionsPrefix) {
		// This file has no checksum, and our options do not come from it. Damage there must not keep a database or its
		// backup from opening.
		return vfs.NewMemFile(nil), nil
	}
	f, err := fs.FS.Open(name, opts...)
	// Pebble passes no options for a table that it is about to ingest, which is not part of the database yet.
	if !IsDataFile(name) || len(opts) == 0 {
		return f, err
	}
	if err != nil {
		return nil, fs.report(name, err)
	}
	checked := &checkedFile{File: f, fs: fs, name: name}
	if !strings.HasSuffix(name, blobSuffix) {
		return checked, nil
	}
	info, err := f.Stat()
	if err == nil && info.Size() < blobFooterBytes {
		err = errors.New("the file is truncated")
	}
	if err != nil {
		return nil, errors.Join(fs.report(name, err), f.Close())
	}
	checked.blobBytes = info.Size()
	return checked, nil
}

// report passes on the failure to read a file, and returns the error that Pebble should get.
func (fs *checkedFS) report(name string, err error) error {
	if isEnvironmental(err) {
		return err
	}
	//nolint:errorlint // Pebble must not see io.EOF or a missing file.
	err = &FileError{Path: name, Err: fmt.Errorf("%v", err)}
	fs.onDamage(err)
	return err
}

type checkedFile struct {
	vfs.File
	fs   *checkedFS
	name string
	// blobBytes is the size of a blob file, or 0 for a table.
	blobBytes int64
}

// ReadAt implements File. Each of Pebble's reads of a blob file is for exactly one block, or for the footer.
func (f *checkedFile) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	switch {
	case err != nil, f.blobBytes == 0:
	case offset == f.blobBytes-blobFooterBytes:
		err = checkSum(p[sumBytes:], p)
	default:
		err = checkBlock(p)
	}
	if err != nil {
		return 0, f.fs.report(f.name, fmt.Errorf("at byte %d: %w", offset, err))
	}
	return n, nil
}

var errChecksum = errors.New("wrong checksum")

// checkBlock verifies a block of a table or blob file, which includes its trailer.
func checkBlock(b []byte) error {
	if len(b) < sumBytes {
		return errChecksum
	}
	return checkSum(b[:len(b)-sumBytes], b[len(b)-sumBytes:])
}

// checkSum compares the checksum of data with the one at the start of sum. Pebble rotates a CRC-32C, and adds a
// constant.
func checkSum(data, sum []byte) error {
	if bits.RotateLeft32(crc32.Checksum(data, castagnoli), 17)+0xa282ead8 != binary.LittleEndian.Uint32(sum) {
		return errChecksum
	}
	return nil
}
