package snapshot

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/pebbledash/pebbledash/storage/bolt"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// ErrDamaged means that a file is not a snapshot, or is incomplete.
var ErrDamaged = errors.New("the file is damaged, or is not an etcd snapshot")

// File is a snapshot that is open for reading. It is not safe for concurrent use.
type File struct {
	path string
	size int64
	db   *bbolt.DB
	// amended holds rows that replace the file's (amend.go). A nil value hides a row.
	amended Tables
	// amendedCompaction is a compaction that the file lacks, or 0.
	amendedCompaction int64
}

// hasHash reports whether a snapshot of n bytes ends with a checksum. The size of a bbolt database is a multiple of 512
// bytes, so a checksum shows up as a remainder of sha256.Size bytes.
func hasHash(n int64) bool { return n%512 == sha256.Size }

// Size returns the file's length in bytes.
func (f *File) Size() int64 { return f.size }

// HasHash reports whether the file ends with a checksum. A database from etcd's data directory does not.
func (f *File) HasHash() bool { return hasHash(f.size) }

// Open opens a snapshot and verifies the checksum at its end. If skipHash is set, the file needs no checksum, and
// Open checks the structure of the pages instead.
func Open(ctx context.Context, path string, skipHash bool) (*File, error) {
	size, hashed, err := checkHash(ctx, path, skipHash)
	if err != nil {
		return nil, err
	}
	if !hashed && !skipHash {
		return nil, fmt.Errorf("%s has no hash at its end: the file is truncated, or was copied from etcd's data "+
			"directory; to accept a copy from a stopped etcd, use --skip-hash-check", nameOf(path))
	}
	if skipHash {
		if err := checkPages(path, size); err != nil {
			return nil, err
		}
	}
	return openPages(path, size)
}

// checkPages checks the structure of all pages.
func checkPages(path string, size int64) error {
	in, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("cannot open the snapshot: %w", err)
	}
	defer func() { _ = in.Close() }()
	if err := bolt.Check(in, size); err != nil {
		return fmt.Errorf("%s: %w: %w", nameOf(path), ErrDamaged, err)
	}
	return nil
}

// beginsAsDatabase reports whether a file has bbolt's magic number after the header of its first page.
func beginsAsDatabase(in io.ReaderAt) bool {
	magic := make([]byte, 4)
	_, err := in.ReadAt(magic, 16)
	return err == nil && binary.NativeEndian.Uint32(magic) == 0xED0CDAED
}

// checkHash returns a file's size and whether it ends with a checksum. It verifies the checksum unless skip is set.
func checkHash(ctx context.Context, path string, skip bool) (size int64, hashed bool, err error) {
	in, err := os.Open(path)
	if err != nil {
		return 0, false, fmt.Errorf("cannot open the snapshot: %w", err)
	}
	defer func() { _ = in.Close() }()
	info, err := in.Stat()
	if err != nil {
		return 0, false, fmt.Errorf("cannot open the snapshot: %w", err)
	}
	size = info.Size()
	if !info.Mode().IsRegular() || size == 0 {
		return 0, false, fmt.Errorf("%s: %w: the file is empty, or not a regular file", nameOf(path), ErrDamaged)
	}
	if !hasHash(size) && !skip && !beginsAsDatabase(in) {
		return 0, false, fmt.Errorf("%s: %w: it does not begin as one; if it is packed or encrypted, give the file that it holds", nameOf(path), ErrDamaged)
	}
	if !hasHash(size) || skip {
		return size, hasHash(size), nil
	}
	sum := sha256.New()
	if _, err := io.Copy(sum, io.LimitReader(&contextReader{ctx, in}, size-sha256.Size)); err != nil {
		return 0, false, fmt.Errorf("cannot read the snapshot: %w", err)
	}
	want := make([]byte, sha256.Size)
	if _, err := io.ReadFull(in, want); err != nil {
		return 0, false, fmt.Errorf("cannot read the snapshot: %w", err)
	}
	if got := sum.Sum(nil); !bytes.Equal(got, want) {
		return 0, false, fmt.Errorf("%s: %w: got hash %x, want %x; copy the file again, or take a new snapshot; "+
			"if a tool such as \"etcdutl hashkv\" has modified the file, "+
			"use \"pebbledash snapshot restore --skip-hash-check\"", nameOf(path), ErrDamaged, got, want)
	}
	return size, true, nil
}

// openPages opens a file as a bbolt database. The argument size is the file's length in bytes.
func openPages(path string, size int64) (f *File, err error) {
	err = guard(path, func() error {
		if size < 4*bolt.PageSize {
			return fmt.Errorf("the file is too short for a snapshot: got only %d bytes", size)
		}
		db, err := bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, Timeout: time.Nanosecond})
		if err != nil {
			return err
		}
		f = &File{path: path, size: size, db: db}
		enableReadahead(db, size)
		return db.View(func(tx *bbolt.Tx) error {
			if tx.Bucket([]byte(bucketKey)) == nil {
				return fmt.Errorf("the file has no bucket %q", bucketKey)
			}
			return nil
		})
	})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, fmt.Errorf("another process has locked %s; "+
			"to take a snapshot of a running etcd, use \"etcdctl snapshot save\"", nameOf(path))
	}
	if err != nil && f != nil {
		_ = f.Close()
	}
	if err != nil {
		return nil, err
	}
	return f, nil
}

// guard calls fn, which reads the memory-mapped file. A damaged file can cause a memory fault, or a panic in bbolt.
// guard turns a fault, a panic or an error from fn into an error that wraps [ErrDamaged].
func guard(path string, fn func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%s: %w: %v", nameOf(path), ErrDamaged, p)
		}
	}()
	if err := fn(); err != nil {
		return fmt.Errorf("%s: %w: %w", nameOf(path), ErrDamaged, err)
	}
	return nil
}

// view calls fn in a read transaction. It wraps errors and panics in [ErrDamaged].
func (f *File) view(fn func(*bbolt.Tx) error) error {
	return guard(f.path, func() error { return f.db.View(fn) })
}

// Compacted returns the revisions of the last scheduled compaction and of the last finished compaction. Either may be
// 0.
func (f *File) Compacted() (compacted, scrubbed int64, err error) {
	err = f.view(func(tx *bbolt.Tx) error {
		for _, row := range []struct {
			name string
			to   *int64
		}{{rowScheduledCompact, &compacted}, {rowFinishedCompact, &scrubbed}} {
			value := metaRow(tx, row.name)
			if value == nil {
				continue
			}
			rev, _, err := splitRevision(value)
			if err != nil {
				return err
			}
			*row.to = rev.Main
		}
		compacted = max(compacted, scrubbed, f.amendedCompaction)
		return nil
	})
	return compacted, scrubbed, err
}

// StorageVersion returns the file's storage version, which is empty before etcd 3.6.
func (f *File) StorageVersion() (version string, err error) {
	err = f.view(func(tx *bbolt.Tx) error {
		version = string(metaRow(tx, rowStorageVersion))
		return nil
	})
	return version, err
}

// Tables returns the rows of the alarm and auth buckets.
func (f *File) Tables() (Tables, error) {
	tables := Tables{}
	for _, bucket := range []string{bucketAlarm, bucketAuth, bucketAuthRoles, bucketAuthUsers} {
		rows := map[string][]byte{}
		tables[bucket] = rows
		err := f.each(context.Background(), bucket, func(key, value []byte) error {
			rows[string(key)] = bytes.Clone(value)
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return tables, nil
}

func metaRow(tx *bbolt.Tx, row string) []byte {
	b := tx.Bucket([]byte(bucketMeta))
	if b == nil {
		return nil
	}
	return b.Get([]byte(row))
}

// Versions calls fn for every version, in revision order. The Version and its slices are valid only during the call.
// Versions returns the greatest revision in the file, even if that revision changed no key.
//
// NB: an error from fn is wrapped in [ErrDamaged].
func (f *File) Versions(ctx context.Context, fn func(*mvcc.Version) error) (maxRevision int64, err error) {
	var v mvcc.Version
	err = f.each(ctx, bucketKey, func(key, value []byte) error {
		if err := decodeVersion(key, value, &v); err != nil {
			return err
		}
		maxRevision = max(maxRevision, v.Rev.Main)
		if len(v.Key) == 0 {
			return nil // Skip the placeholder row whose only purpose is to record the store's revision.
		}
		return fn(&v)
	})
	return maxRevision, err
}

// Leases calls fn for every lease, in the order of their ids.
//
// NB: an error from fn is wrapped in [ErrDamaged].
func (f *File) Leases(ctx context.Context, fn func(Lease) error) error {
	return f.each(ctx, bucketLease, func(key, value []byte) error {
		l, err := decodeLease(value)
		if err != nil {
			return err
		}
		if len(key) != 8 || binary.BigEndian.Uint64(key) != uint64(l.ID) {
			return fmt.Errorf("lease %x is stored under the wrong key %x", l.ID, key)
		}
		return fn(l)
	})
}

const (
	// rowsPerCheck is the number of rows between two checks of the context.
	rowsPerCheck = 1024
	// maxMappedBytes is the size of the rows after which their pages leave the process's memory.
	maxMappedBytes = 16 << 20
)

// each calls fn for every row of a bucket. A missing bucket counts as empty. An error from fn is wrapped in
// [ErrDamaged].
func (f *File) each(ctx context.Context, bucket string, fn func(key, value []byte) error) error {
	var stopped error
	err := f.view(func(tx *bbolt.Tx) error {
		n := 0
		mappedBytes := 0
		return f.eachAmended(tx, bucket, func(k, v []byte) error {
			if mappedBytes += len(k) + len(v); mappedBytes >= maxMappedBytes {
				mappedBytes = 0
				unmapPages(f.db, f.size)
			}
			if n++; n%rowsPerCheck == 0 {
				if stopped = ctx.Err(); stopped != nil {
					return stopped
				}
			}
			return fn(k, v)
		})
	})
	if stopped != nil {
		return stopped
	}
	return err
}

// Close closes the file.
func (f *File) Close() error { return f.db.Close() }
