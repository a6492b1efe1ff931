package options

import (
	"cmp"
	"path/filepath"
)

// SeparateWALDir returns the absolute path of --wal-dir. It returns "" if the flag names a place in the data directory,
// as etcd's default does.
func SeparateWALDir(dataDir, walDir string) string {
	if walDir == "" || IsBelow(dataDir, walDir) {
		return ""
	}
	abs, _ := filepath.Abs(walDir)
	return cmp.Or(abs, walDir)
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
