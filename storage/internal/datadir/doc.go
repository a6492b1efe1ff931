// Package datadir keeps a member's files: it finds, locks, creates, examines and moves them. It uses no network, and
// decides nothing: storage/internal/startup does, from the result of [Survey]. docs/operations/start.md lists the files.
//
// # Files
//
//	names.go        the table of all names
//	survey.go       Survey, and the Facts that it finds
//	home.go         the places of the directory and of the raft log, and the file ARRIVAL
//	home_linux.go   the age of a volume; home_other.go stands in for it
//	dir.go          Dir: opening, creation and format level
//	files.go        lists, reads and writes its files
//	layout.go       finds the files in --data-dir, and moves them into its folder member/
//	checks.go       refuses a directory that is foreign or incomplete
//	lock.go         the files LOCK and LOCK.pid
//	pinned.go       keeps a process from writing to a directory that has taken the place of its own
//	inspect.go      opens a stopped member's directory read-only
//	examine.go      reads the databases before anything is changed; mends the raft log
//	aside.go        moves or copies old files away, lists them, and deletes those that have expired
//	verdict.go      the file REPAIR, and DamageError
//	versionfile.go  the file VERSION
//	origin.go       the file ORIGIN
//	raise.go        the file RAISE
//	forced.go       the file FORCED
//	peers.go        the files PEERS and SEEN
//	started.go      the file STARTED, and the check for an emptied directory
//	waldir.go       --wal-dir, and the file WALDIR
//	logowner.go     the files OWNER, STORE and DATADIR in --wal-dir
//	logcopy.go      a raft log that was copied to --wal-dir
//	concerns.go     temporary volumes, and file systems without hard links
//	checkedjson.go  the checksum of the files ORIGIN and REPAIR
//	permissions.go  file modes and owners
//
// # Invariants
//
//  1. Only the process that holds the lock writes, and only to the directory that it has locked.
//  2. Initialization ends by writing VERSION, and a member stores data only after that. A restore is the exception: it
//     writes state/ first, so an interrupted restore leaves data without VERSION.
//  3. Survey and Examine change nothing.
//  4. Files that are set aside are never overwritten. They are deleted only if they have a date of expiry.
//  5. A member that runs has one raft log.
//
// The methods of a Dir that change its identity or its format must not run concurrently with those that return them.
package datadir
