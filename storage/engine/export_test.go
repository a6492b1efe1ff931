package engine

import "github.com/cockroachdb/pebble/v2"

// The events that tests send to a database's listener.
type (
	WriteStallBeginInfo = pebble.WriteStallBeginInfo
	DiskSlowInfo        = pebble.DiskSlowInfo
)

// ListenerOf returns the listener for a database's events.
func ListenerOf(cfg Config) *pebble.EventListener { return listener(cfg) }

// WithManifests returns cfg with overrides for the constants manifestBytes and longManifestBytes.
func WithManifests(cfg Config, manifestBytes, longManifest int64) Config {
	cfg.manifestBytes = manifestBytes
	cfg.longManifestBytes = longManifest
	return cfg
}

// WithLongManifest sets the size at which OpenReadOnly treats Pebble's MANIFEST file as oversized.
func WithLongManifest(cfg ReadConfig, long int64) ReadConfig {
	cfg.longManifestBytes = long
	return cfg
}

// ShortManifest returns an equivalent manifest without the deleted files.
var ShortManifest = shortManifest

// NewDB wraps an open Pebble database in a DB.
func NewDB(db *pebble.DB, fs FS, dir string) *DB { return newDB(db, fs, dir) }

// PebbleOf returns the Pebble database of a DB.
func PebbleOf(db *DB) *pebble.DB { return db.pebble }
