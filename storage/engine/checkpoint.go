package engine

import "fmt"

// Checkpoint copies db to dir, on the same file system, without blocking writers. It does not flush, so recent batches
// may be missing. The copy has the batches in commit order, without gaps, at least up to the start of db's last flush.
//
// Tables are hard-linked, so they take no extra space until db deletes the originals.
//
// REQUIRES: dir does not exist. db has no write-ahead log (the log would be copied too).
func Checkpoint(db *DB, dir string) error {
	db.replaceMu.RLock()
	defer db.replaceMu.RUnlock()
	if err := db.pebble.Checkpoint(dir); err != nil {
		return fmt.Errorf("engine: cannot create a checkpoint: %w", err)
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
