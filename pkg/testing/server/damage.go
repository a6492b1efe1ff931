package server

import (
	"os"
	"path/filepath"
	"testing"
)

// Damage flips a bit at the given offset in each file that matches the pattern. At least one must match.
func Damage(tb testing.TB, pattern string, offset int64) {
	tb.Helper()
	paths, err := filepath.Glob(pattern)
	damaged := 0
	for _, path := range paths {
		// A running member may have deleted the file, or only begun it.
		if err = flipBit(path, offset); err == nil {
			damaged++
		}
	}
	if damaged == 0 {
		tb.Fatalf("cannot damage any file like %s: %v", pattern, err)
	}
}

func flipBit(path string, offset int64) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	var b [1]byte
	if _, err = f.ReadAt(b[:], offset); err == nil {
		_, err = f.WriteAt([]byte{b[0] ^ 1}, offset)
	}
	return err
}
