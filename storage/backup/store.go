package backup

import (
	"context"
	"errors"
	"io"
	"time"
)

// Store is a directory or a bucket that holds the objects of a repository. The name of an object is a slash-separated
// path. All methods may be called concurrently.
type Store interface {
	// String names the store in messages. The result contains no credentials.
	String() string
	// List calls fn for every object below dir, at any depth and in any order. If dir is "", it lists all objects.
	// List returns nil only if it has listed every object.
	List(ctx context.Context, dir string, fn func(name string, size int64) error) error
	// Get opens an object, or returns fs.ErrNotExist.
	Get(ctx context.Context, name string) (io.ReadCloser, error)
	// Put begins to write an object.
	Put(ctx context.Context, name string) (Upload, error)
	// Remove removes objects durably. They need not exist. If the store forbids a removal, the error wraps
	// fs.ErrPermission.
	Remove(ctx context.Context, names []string) error
	// Lock locks the repository for the given purpose, or returns ErrInUse. It does not wait.
	Lock(ctx context.Context, use LockPurpose) (Lock, error)
	// LocksExpire reports whether locks expire. If they do, a frozen process can lose its lock without noticing.
	LocksExpire() bool
	// Clean removes the unfinished uploads of killed writers.
	// REQUIRES: the repository is locked with ToCreate or ToPrune.
	Clean(ctx context.Context) error
}

// Object describes an object of a [Store].
type Object struct {
	Name string
	Size int64
	// Modified is when the object was written, according to the store's clock. It is zero if unknown.
	Modified time.Time
	// Archived is set if the object was moved to a storage class from which it must be retrieved before a read.
	Archived bool
}

// ObjectLister is implemented by a [Store] that knows more about its objects than their sizes.
type ObjectLister interface {
	// ListObjects is like Store.List.
	ListObjects(ctx context.Context, dir string, fn func(Object) error) error
}

// Upload writes one object to a [Store].
type Upload interface {
	io.Writer
	// Commit makes the object visible, atomically and durably. It replaces an object of the same name.
	Commit() error
	// Abort drops the object. It does nothing after a successful Commit.
	Abort()
}

// LockPurpose names the operation for which a repository is locked.
//
// While one process prunes, no other process can create a backup or prune. A repository in a local directory has two
// more rules: pruning also excludes readers, and only one backup can be created at a time.
type LockPurpose string

// These operations lock the repository. Other operations, such as adding a [Segment], need no lock.
const (
	ToRead   LockPurpose = "read"
	ToCreate LockPurpose = "create"
	ToPrune  LockPurpose = "prune"
)

// Lock is a held lock on a repository.
type Lock interface {
	// Err returns an error if the lock may have been lost. The holder calls Err before it adds a
	// manifest or removes anything.
	Err() error
	io.Closer
}

// ErrInUse means that another process holds a conflicting lock on the repository.
var ErrInUse = errors.New("the repository is in use")

// ErrBusy means that a store has refused a read, or has not finished it in time. It says nothing about the object.
var ErrBusy = errors.New("the store is busy or does not respond")

// ErrArchived means that an object cannot be read until it is retrieved from an archive.
var ErrArchived = errors.New("the object is archived: retrieve it with the provider's tools, and exempt the repository from the lifecycle rule")
