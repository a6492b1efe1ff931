package engine

import "fmt"

// Checkpoint creates a copy of db in dir, on db's file system. The copy has the flushed data: everything
// committed before the last flush began, and a prefix of the later batches. The tables are hard links, so the
// copy is fast and takes no space until db replaces them. Checkpoint does not block writers. REQUIRES: dir does
// not exist, and db has no write-ahead log, which would be copied.
func Checkpoint(db *DB, dir string) error {
	db.replacing.RLock()
	defer db.replacing.RUnlock()
	if err := db.pebble.Checkpoint(dir); err != nil {
		return fmt.Errorf("engine: checkpoint: %w", err)
	}
	return nil
}

// SyncDir syncs a directory, which makes its entries durable.
func SyncDir(fs FS, dir string) error {
	f, err := fs.OpenDir(dir)
	if err != nil {
		return err
	}
	err = f.Sync()
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	return err
}
