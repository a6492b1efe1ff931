package group

import "github.com/pebbledash/pebbledash/pkg/clock"

// Formats is a format level: one version number for the formats of raft logs, of messages between members, and of the
// cluster data in core. A binary that supports a level also supports all lower levels.
//
// The cluster moves to a new level only when all members, including learners, support it. This is because a member
// stops if it receives data that it cannot read.
//
// To add a format:
//
//  1. Add a constant for the new level, and set NewestFormats to it.
//  2. Accept the new format at any level when reading, because other members may switch to it before this member does.
//  3. Write the new format only if Config.Formats returns the new level or higher. Check before each write, because
//     the level can rise at run time. It never falls.
type Formats int

// The format levels. Their values are part of the file format, and should not be changed.
const (
	// FirstFormats is the initial level. It includes entry formats 1 and 2 (entry.go), and all entry kinds up to
	// KindCompletion.
	FirstFormats Formats = 1
	// TokenKeyFormats gives each member its own key for signing auth tokens (storage/auth/simple_tokens.go).
	TokenKeyFormats Formats = 2
	// PieceFormats allows a very large entry to be split into several raft entries (pieces.go).
	PieceFormats Formats = 3
	// TimeFormats adds revision timestamps to log entries and to the state (storage/mvcc, times.go).
	TimeFormats Formats = 4
	// BulkFormats adds bulk deletes, which do not list their keys (storage/mvcc, bulk.go).
	BulkFormats Formats = 5
	// LogFileFormats moves the raft logs from Pebble to plain files (storage/raftlog). The members of a new cluster use
	// files right away, before they have agreed on a format level. That is safe, because each member reads only its own
	// files.
	LogFileFormats Formats = 6
	// HeadFormats adds head rows to the state (storage/mvcc, head_row.go), and marks the entries of a migration.
	HeadFormats Formats = 7

	// NewestFormats is the highest level of data formats that this binary can read.
	NewestFormats = HeadFormats
)

// Time returns the current time in Unix milliseconds, for use in a log entry. It returns 0 if the format level is too
// low to support timestamps.
func Time(formats Formats, now clock.Clock) int64 {
	if formats < TimeFormats {
		return 0
	}
	return now.Now().UnixMilli()
}
