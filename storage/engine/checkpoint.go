package engine

import (
	"errors"
	"fmt"
)

// Checkpoint copies db to dir without blocking writers. It hard-links the SSTables, so dir must be on the same file
// system. The copy is consistent, but may lack the latest commits if they are not flushed yet.
//
// REQUIRES: dir does not exist, and db has no write-ahead log.
func Checkpoint(db *DB, dir string) error {
	db.replaceMu.RLock()
	defer db.replaceMu.RUnlock()
	// Pebble copies the manifest from the disk, and does not notice if its end is missing
	// (pebblefaults.TestCheckpointOfShortManifestLosesTables).
	if err := errors.Join(db.pebble.Checkpoint(dir), db.CheckManifest()); err != nil {
		return fmt.Errorf("engine: cannot create a checkpoint: %w", err)
	}
	return checkSizes(db.fs, dir, "")
}
