//go:build !linux

package engine

// Uncached returns fs. Only on Linux does it bypass the page cache.
func Uncached(fs FS) FS { return fs }

// DropCache does nothing, except on Linux.
func DropCache(FS, string) {}
