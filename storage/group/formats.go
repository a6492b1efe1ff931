package group

import "github.com/pebbledash/pebbledash/pkg/clock"

// Formats is a format level: a version number for the formats of the members' logs, their messages, and the cluster's
// data in the core group. A binary that supports a level also supports all lower levels.
//
// Members of different versions run side by side during an upgrade, and a member stops if it receives a format that it
// cannot read. So a new format is written only once every member, including learners, has declared that it can read the
// format (see storage/member).
//
// To add a format:
//
//  1. Add a level to the constants below, describe it, and set NewestFormats to it.
//  2. Always accept the new format when reading, because another member may learn of the new level first.
//  3. Write the new format only if Config.Formats returns the new level or a higher one, and the old format
//     otherwise. Check each time: the level rises while members run, and never falls.
type Formats int

// The format levels. Their values are part of the file format, and should not be changed.
const (
	// FirstFormats is the initial level. It includes entry formats 1 and 2 (entry.go), and all entry kinds up to
	// KindCompletion.
	FirstFormats Formats = 1
	// TokenKeyFormats gives each member its own key for signing tokens. Members announce their keys to each other and
	// do not store them (storage/auth, token.go).
	TokenKeyFormats Formats = 2
	// PieceFormats lets a large entry be split across several raft log entries. It adds KindPiece, KindEnd, and the
	// rows that store the pieces until the entry is complete (storage/mvcc, staged.go).
	PieceFormats Formats = 3
	// TimeFormats adds the times of revisions to entries and to the state (storage/mvcc, times.go).
	TimeFormats Formats = 4
	// BulkFormats adds bulk deletes, which do not list their keys (storage/mvcc, bulk.go).
	BulkFormats Formats = 5
	// LogFileFormats is the format level from which raft logs are stored in files (storage/raftlog). The initial
	// members of a new cluster use such files even while the cluster's level is lower. That is safe, because no member
	// reads another member's log files.
	LogFileFormats Formats = 6

	// NewestFormats is the highest level of data formats that this binary can read.
	NewestFormats = LogFileFormats
)

// Time returns the current time in Unix milliseconds. It returns 0 if the format level is below TimeFormats,
// because log entries cannot carry a time at those levels.
func Time(formats Formats, now clock.Clock) int64 {
	if formats < TimeFormats {
		return 0
	}
	return now.Now().UnixMilli()
}
