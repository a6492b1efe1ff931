// Package logstore opens the raft logs for storage/member, and moves those of older releases from Pebble to files.
//
// # Invariants
//
//  1. The old database is removed only after the files are durable.
//  2. The directory has the level group.LogFileFormats before the files are in place.
//
// Between Resume and StopWriting, all methods but ReportSlow may be called concurrently.
package logstore
