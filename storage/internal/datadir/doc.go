// Package datadir keeps a member's files: it finds, locks, creates, examines and moves them. It uses no network, and
// decides nothing: storage/internal/startup does, from the result of [Survey].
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
//	restores.go     the file RESTORES
//	raise.go        the file RAISE
//	forced.go       the file FORCED
//	peers.go        the files PEERS and SEEN
//	started.go      the file STARTED, and the check for an emptied directory
//	waldir.go       --wal-dir, and the file WALDIR
//	logowner.go     the files OWNER, STORE and DATADIR in --wal-dir
//	logcopy.go      a raft log that was copied to --wal-dir
//	concerns.go     temporary volumes, and file systems without hard links
//	checkedjson.go  the checksum of the files ORIGIN, RESTORES and REPAIR
//	permissions.go  file modes and owners
//
// # A member's files
//
// All are in member/, except where the table names another place. The brackets say what happens if one is unreadable.
//
//	state/, raft/   the data, and the raft log, which is log/ below format 6 (damage)
//	history/        the history (a new one begins). In it, RESERVE holds back space for a full disk, LIMITS has the last
//	                limits, and CLOCK the time that the member has not seen
//	VERSION         the identity and the format (damage)
//	ORIGIN          what the cluster began with (damage)
//	STARTED         empty; the member has stored data
//	SYNCED          how far the log is synced (a warning; the log is not written anew)
//	SEEN            how far the others' logs were (a warning; a repair keeps the old files for good)
//	ARRIVAL         since when the member has served at its present place (a repair elsewhere needs "members repair")
//	PEERS           the others' peer URLs (the flags stand in)
//	REPAIR          why the member needs a repair, and recent repairs (a rollback; without peers all files are checked)
//	RESTORES        the IDs of restores that a later one has replaced (a restore is refused until the file is deleted)
//	PURGED          the last finished purge (purges are repeated)
//	RAISE           the cluster must raise its revision before it serves (the start is refused until the file is emptied)
//	FORCED          empty; the last start had --force-new-cluster
//	WALDIR          the path of --wal-dir (the start needs the flag)
//	OWNER, STORE    in --wal-dir: the member and the store of that log (the start is refused)
//	DATADIR         in --wal-dir: the directory that has last used that log. Commands do not read the log for a copy,
//	                unless --wal-dir names it (they read it)
//	LOCK, LOCK.pid  the lock, and its holder
//	damaged/        old files that expire
//	stray/          old files that stay
//	checkpoints/    links for backups in progress
//	snap, wal       keep etcd out, as newer/ does older releases
//	RECOVER         beside member/: stands for --force-new-cluster at the next start
//	fixtures/       beside member/: the certificates of --auto-tls
//
// A conversion adds converting/, converted/, reverting/, reverted/, LEFT, REVERT and OUTCOME (see storage/convert). Beside
// member/, a mirror keeps its notes in MIRROR, snapshots in transit in incoming/, and the copies that it has set aside in
// earlier/. If MIRROR is unreadable, the start is refused until the file is emptied.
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
