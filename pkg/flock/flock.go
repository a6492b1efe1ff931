package flock

import (
	"errors"
	"os"
	"syscall"
)

// ErrLocked means that another process holds a lock that excludes the wanted one.
var ErrLocked = errors.New("another process holds the lock")

// Mode selects the kind of a lock.
type Mode int

const (
	// Shared excludes only exclusive locks.
	Shared Mode = syscall.LOCK_SH | syscall.LOCK_NB
	// Exclusive excludes all other locks.
	Exclusive Mode = syscall.LOCK_EX | syscall.LOCK_NB
	// AwaitExclusive is like Exclusive, but waits instead of failing with ErrLocked.
	AwaitExclusive Mode = syscall.LOCK_EX
)

// A Lock is an open file or directory that is locked, unless Err returns an error.
type Lock struct {
	*os.File
	err error
}

// Open opens path with the flags of [os.OpenFile], and locks it. A file that it creates is private. It returns
// [ErrLocked] or the error of os.OpenFile.
func Open(path string, flags int, mode Mode) (*Lock, error) {
	f, err := os.OpenFile(path, flags, 0o600)
	if err != nil {
		return nil, err
	}
	err = syscall.Flock(int(f.Fd()), int(mode))
	if errors.Is(err, syscall.EWOULDBLOCK) {
		_ = f.Close() // Nothing was written.
		return nil, ErrLocked
	}
	return &Lock{File: f, err: err}, nil
}

// Err returns nil if the lock is held. Otherwise it returns the reason why the file system has no lock for the file.
func (l *Lock) Err() error { return l.err }

// Close releases the lock, and closes the file.
func (l *Lock) Close() error {
	// Closing is not enough: a forked process shares the lock until its exec.
	_ = syscall.Flock(int(l.Fd()), syscall.LOCK_UN)
	return l.File.Close()
}
