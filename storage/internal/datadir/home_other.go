//go:build !linux

package datadir

// creationTime returns 0, which stands for an unknown time.
func creationTime(string) int64 { return 0 }
