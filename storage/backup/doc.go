// Package backup manages repositories. A repository is a directory or a bucket (storage/backup/s3) that holds a
// cluster's backups and the changes made after them. The package can restore any moment (a revision or a time) that a
// repository covers.
//
// gateway/backupclient fills a repository, and storage/member makes a data directory from it. storage/snapshot owns
// etcd's snapshot files.
//
// # Terms
//
//   - A full backup is a Pebble checkpoint. Its files are named by their content, so backups share them.
//   - A change set holds the changes between two revisions. An incremental backup is the previous backup plus one
//     change set, called an increment.
//   - A segment is the change set of a few seconds. Segments cover the moments between backups.
//   - A line is one unbroken sequence of a cluster's revisions. Restoring or replacing the cluster begins a new line.
//     Backups and segments combine only within a line.
//   - An object is any file in a repository.
//   - A manifest is the file that describes one backup and lists its files.
//   - Pruning ([Repository.Prune]) deletes old backups, and the files that no manifest lists.
//   - A generation is a suffix of a file's name: the ID of the newest backup at the time of the file's upload.
//     Pruning uses the generation to spare recent uploads ([File.Generation]).
//
// A restore to a moment starts from the newest backup before that moment, and applies the segments up to the moment.
// If one of these objects is unusable, it takes a detour through older backups, other segments or later increments.
//
// # Files
//
//	repository.go      opening, creating and locking a repository; listing and fetching its manifests
//	objects.go         reading and writing one object; the errors for damaged and unreadable objects
//	store.go           the interfaces Store, Upload and Lock
//	directory.go       the Store in a directory, with its file locks
//	keyfile.go         reading and generating key files
//	encryption.go      Key: encryption of objects with the library filippo.io/age
//	compression.go     storing and reading a change set with zstd
//	manifest.go        Manifest, File and Sum: their encoding and validation
//	creation.go        Creation: adding one full or incremental backup
//	reuse.go           which stored files a new backup may build on, and the names of new copies
//	changes.go         the format of change sets, and their writer
//	changes_reader.go  the reader of change sets
//	segment.go         naming, listing, adding and reading segments; a line's name and newest revision (Tip)
//	lag.go             Lag: the times that the backups of a mirror cannot tell
//	mark.go            Mark, which identifies a revision even if another line reuses its number
//
//	catalog.go         Catalog, Span, Hole and Point: what a repository can restore
//	line.go            Line: whether lines follow each other, or come from clusters that ran at the same time
//	ambiguous.go       AmbiguousError, which describes the lines that a user might mean
//	plan.go            choice of the backup and segments for an ID, a revision or a time
//	detour.go          plans that avoid lost, damaged and archived objects
//	restore.go         copying a checkpoint's files, and applying the later changes
//	restore_leases.go  tracking of leases during a restore
//	scratch.go         Restored: a temporary restore, for reading a backup's keys and hash, or exporting it
//	scratch_dir.go     encrypted temporary directories, and the removal of abandoned ones
//	verify.go          verification of backups and segments by trial restores
//	verify_cache.go    local copies of the objects that several trial restores need
//	rehearsal.go       the trial restore of the newest moment, and the record of its success
//	retention.go       the age of backups, and the choice of those to keep
//	policy.go          Policy: the --keep flags that a follower records, and inherits if they are absent
//	prune.go           removal of expired backups, and of unneeded files and segments
//
// # Layout
//
//	REPOSITORY              the format (JSON)
//	backups/<id>.json       a manifest: manifest.go
//	files/<ab>/<abcd...>    a file of a checkpoint, named by its SHA-256 and, in a bucket, its generation
//	files/increments/<name> an increment, compressed with zstd; in a bucket its name has a generation too
//	changes/<line>/<name>   a segment, compressed with zstd: segment.go
//	rehearsals/<line>/<id>  an empty record, named after the time of a successful rehearsal
//	lock, create.lock, tmp/ locks and unfinished objects, if the repository is a directory
//	locks/                  locks, if the repository is a bucket
//
// If the repository has a [Key], everything in backups/, files/ and changes/ is encrypted. The layout is a file format,
// and should not be changed.
//
// # Invariants
//
//  1. An object is visible only when it is complete and durable. So a killed writer or a full disk leaves
//     the existing objects intact.
//  2. A manifest exists only if all its files do. A backup writes its manifest last. Only Prune removes
//     files, and it removes manifests first. A backup that has lost its lock removes its own manifest if
//     files are missing.
//  3. Prune never deletes the files of a backup in progress while that backup holds its lock. [Repository.Prune]
//     explains how this is ensured in a bucket, where locks can expire.
//  4. Segments need no lock. If two processes store the same changes, a restore skips the duplicates.
//  5. A clock jump cannot expire all backups. A backup's age increases only when a new backup is added, and the
//     increase is limited. With hourly backups, for example, each new backup makes the others at most one hour older
//     (nextSteadyTime).
//  6. A repository cannot be created in a place that holds unrelated files. If unrelated files appear later, this
//     package does not delete them (ownNamesPattern).
//  7. A backup never relies on replacing an object in a bucket, so a write-once bucket works.
//  8. The backups of one line do not count against the retention of a line that overlaps it in time.
//  9. A cluster that was founded empty replaces no other cluster's line, neither in a restore nor in a prune.
//  10. [WithScratch] writes nothing to disk that another process can decrypt.
//
// # Limitations
//
//   - If a backup in a bucket loses its lock and stores its manifest during a Prune, it may be listed but lack files.
//     Verification reports it, and the backup before it can be restored.
//   - After an interrupted Prune of a bucket, verification may report a gap among the last few segments that it was
//     removing. The next Prune completes the work.
//   - If two writers to a bucket finish at once, and both clocks are behind the newest backup, one backup replaces the
//     other 1 time in 1,000 (assignID).
//   - Leases, users, roles and alarms have no revision. A restore takes them from the last segment that ends by the
//     moment. They are older if the follower was down then, or if those segments were pruned. A lease that was revoked
//     right after the moment may expire at once.
//   - A stray file backups/*.json counts as a damaged backup.
//
// A [Repository] is safe for concurrent use. A backup in progress ([Creation]) or a [Restore] is not.
package backup
