package group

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
//  3. Write the new format only if formats.Tracker.Level returns the new level or higher. Check before each write, because
//     the level can rise at run time. It never falls.
type Formats int

// The format levels. Their values are part of the file format, and should not be changed.
const (
	// FirstFormats is the level of the first release, and of a cluster whose members have not agreed on a level yet.
	FirstFormats Formats = 1
	// TokenKeyFormats gives each member its own key for signing auth tokens (storage/auth/simple_tokens.go).
	TokenKeyFormats Formats = 2
	// LogFileFormats moves the raft logs from Pebble to plain files (storage/raftlog). It includes the levels 3 to 5:
	// pieces of entries (pieces.go), the times of revisions, and bulk deletes (storage/mvcc, times.go and bulk.go).
	//
	// A member writes these formats at any level of the cluster. Its own directory has this level from its start, and
	// storage/peer refuses the releases that cannot read them.
	LogFileFormats Formats = 6
	// HeadFormats adds head rows to the state (storage/mvcc, head_row.go), and marks the entries of a migration.
	HeadFormats Formats = 7

	// NewestFormats is the highest level of data formats that this binary can read.
	NewestFormats = HeadFormats
)
