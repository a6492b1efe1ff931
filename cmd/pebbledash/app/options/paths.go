package options

import (
	"cmp"
	"path/filepath"
)

// AbsoluteWALDir returns the absolute path of --wal-dir, or "" if the flag is empty.
func AbsoluteWALDir(walDir string) string {
	if walDir == "" {
		return ""
	}
	abs, _ := filepath.Abs(walDir)
	return cmp.Or(abs, walDir)
}

// SeparateWALDir is like [AbsoluteWALDir], but returns "" if the flag names a place in the data directory. A restore leaves
// such a directory to the member's first start.
func SeparateWALDir(dataDir, walDir string) string {
	if IsBelow(dataDir, walDir) {
		return ""
	}
	return AbsoluteWALDir(walDir)
}

// IsBelow reports whether path equals dir or is inside it.
func IsBelow(dir, path string) bool {
	// Rel fails if one path is absolute and the other is relative.
	if filepath.IsAbs(dir) != filepath.IsAbs(path) {
		dir, _ = filepath.Abs(dir) // An error here makes the call of Rel below fail too.
		path, _ = filepath.Abs(path)
	}
	rel, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(rel)
}
