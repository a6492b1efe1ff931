package engine

import (
	"cmp"
	"errors"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// FS is Pebble's file system interface. A member accesses all its files through an FS.
type FS = vfs.FS

// File is one open file of an FS.
type File = vfs.File

// MemFS is a file system in memory, for tests.
type MemFS = vfs.MemFS

// CrashCloneCfg sets how much unsynced data survives a simulated crash.
type CrashCloneCfg = vfs.CrashCloneCfg

// Injector decides which operations of a file system fail, for tests.
type Injector = errorfs.Injector

// OSFS returns the operating system's file system.
func OSFS() FS { return vfs.Default }

// NewMem returns an empty file system in memory.
func NewMem() *MemFS { return vfs.NewMem() }

// NewCrashableMem returns an empty in-memory file system. Its CrashClone method simulates a power loss.
func NewCrashableMem() *MemFS { return vfs.NewCrashableMem() }

// SpaceLeft returns the free and the total bytes of dir's file system. ok is false if they are unknown.
func SpaceLeft(fs FS, dir string) (left, total uint64, ok bool, err error) {
	usage, err := fs.GetDiskUsage(dir)
	if errors.Is(err, vfs.ErrUnsupported) {
		return 0, 0, false, nil
	}
	return usage.AvailBytes, usage.TotalBytes, err == nil && usage.TotalBytes > 0, err
}

// WrapFaulty wraps fs so that inj decides which operations fail.
func WrapFaulty(fs FS, inj Injector) FS { return errorfs.Wrap(fs, inj) }

// SyncDir syncs a directory, which makes its entries durable.
func SyncDir(fs FS, dir string) error {
	f, err := fs.OpenDir(dir)
	if err != nil {
		return err
	}
	return cmp.Or(f.Sync(), f.Close())
}

// CopyFile copies and syncs a file. Tables and blob files never change, so it links them if it can.
func CopyFile(fs FS, from, to string) error {
	if IsDataFile(fs.PathBase(from)) {
		return vfs.LinkOrCopy(fs, from, to)
	}
	return vfs.Copy(fs, from, to)
}
