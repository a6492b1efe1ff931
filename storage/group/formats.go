package group

import "github.com/pebbledash/pebbledash/pkg/clock"

// Formats is a format level. It covers the members' logs, their messages, and the cluster's data in core. A binary that
// supports a level also supports all lower levels.
//
// A member stops if it receives a format that it cannot read. So the level rises only once every member, including
// learners, supports it.
//
// To add a format:
//
//  1. Add a level below, and set NewestFormats to it.
//  2. Always accept the format when reading, because another member may learn of the level first.
//  3. Write it only if Config.Formats has reached the level. Check each time: the level rises at run time, and never
//     falls.
type Formats int

// The format levels. Their values are part of the file format, and should not be changed.
const (
	// FirstFormats is the initial level. It includes entry formats 1 and 2 (entry.go), and all entry kinds up to
	// KindCompletion.
	FirstFormats Formats = 1
	// TokenKeyFormats gives each member its own key for signing tokens. Members announce their keys to each other and
	// do not store them (storage/auth, token.go).
	TokenKeyFormats Formats = 2
	// PieceFormats adds KindPiece, KindEnd, and the rows that store pieces (storage/mvcc, staged.go).
	PieceFormats Formats = 3
	// TimeFormats adds the times of revisions to entries and to the state (storage/mvcc, times.go).
	TimeFormats Formats = 4
	// BulkFormats adds bulk deletes, which do not list their keys (storage/mvcc, bulk.go).
	BulkFormats Formats = 5
	// LogFileFormats stores raft logs in files (storage/raftlog). A new cluster's initial members use files even at a
	// lower level. That is safe, because no member reads another's log files.
	LogFileFormats Formats = 6

	// NewestFormats is the highest level of data formats that this binary can read.
	NewestFormats = LogFileFormats
)

// Time returns the timestamp for a log entry, in Unix milliseconds, or 0 below TimeFormats.
func Time(formats Formats, now clock.Clock) int64 {
	if formats < TimeFormats {
		return 0
	}
	return now.Now().UnixMilli()
}
