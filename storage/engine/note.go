package engine

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
)

// A Note is a small file that is overwritten in place, at the cost of one system call. It survives the death of the
// process. A power cut may leave an older content, or none.
//
// The layout is part of the file format, and should not be changed. Numbers are big-endian.
//
//	CRC-32C of length and content (4), length (2), content, unused bytes
type Note struct {
	file File
	buf  []byte
}

const (
	noteHeaderBytes = 4 + 2
	maxNoteBytes    = noteHeaderBytes + 1<<16 - 1
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ErrBadNote means that a Note is torn or damaged.
var ErrBadNote = errors.New("wrong checksum")

// ReadNote returns the content of the [Note] at path.
func ReadNote(fs FS, path string) ([]byte, error) {
	f, err := fs.Open(path)
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(io.LimitReader(f, maxNoteBytes))
	if err := errors.Join(err, f.Close()); err != nil {
		return nil, err
	}
	if len(b) >= noteHeaderBytes {
		end := noteHeaderBytes + int(binary.BigEndian.Uint16(b[4:]))
		if end <= len(b) && binary.BigEndian.Uint32(b) == crc32.Checksum(b[4:end], castagnoli) {
			return b[noteHeaderBytes:end], nil
		}
	}
	return nil, fmt.Errorf("%s: %w", path, ErrBadNote)
}

// OpenNote opens the Note at path for writing, and creates it if necessary.
func OpenNote(fs FS, path string) (*Note, error) {
	f, err := fs.OpenReadWrite(path, "pebbledash-note")
	if err != nil {
		return nil, err
	}
	return &Note{file: f}, nil
}

// Write replaces the content, which must be shorter than 64 KiB. It may run concurrently only with Sync.
func (n *Note) Write(content []byte) error {
	n.buf = append(binary.BigEndian.AppendUint16(append(n.buf[:0], 0, 0, 0, 0), uint16(len(content))), content...)
	binary.BigEndian.PutUint32(n.buf, crc32.Checksum(n.buf[4:], castagnoli))
	_, err := n.file.WriteAt(n.buf, 0)
	return err
}

// Sync makes the content durable.
func (n *Note) Sync() error { return n.file.SyncData() }

// Close closes the file without a sync.
func (n *Note) Close() error { return n.file.Close() }
