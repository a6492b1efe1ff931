// Package backup keeps a cluster's backups and changes in a repository. It restores any moment (a revision or a time)
// that they cover. A repository is a directory, or a bucket (storage/backup/s3).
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
//     Backups and segments combine only within a line. A member checks a [Mark] to confirm that its revisions continue
//     a line.
//   - A generation is a suffix of a file's name in a bucket. It keeps Prune from deleting the files of a backup in
//     progress: see [File.Generation].
//
// A restore takes the newest backup before the moment, and applies the segments up to the moment.
//
// # Files
//
//	repository.go           opening of a repository, and access to its objects
//	store.go, directory.go  the Store interface, and its implementation in a directory
//	encryption.go           encryption of objects with age
//	manifest.go             the manifest, which describes a backup and its files
//	create.go               creation of full and incremental backups
//	changes*.go             format, writer and reader of change sets
//	segment.go              names, compression and storage of segments
//	mark.go                 marks, which tell apart equal revision numbers of different lines
//
//	catalog.go              a repository's lines, with their restorable spans and holes
//	plan.go                 choice of the backup and segments for a moment
//	restore*.go             restore of a checkpoint, later changes and leases
//	scratch.go              temporary restores, for reading a backup
//	verify.go               verification of backups and segments by trial restores
//	retention.go, prune.go  choice of backups to keep, and removal of the rest
//
// # Layout
//
//	REPOSITORY              the format (JSON)
//	backups/<id>.json       a manifest: manifest.go
//	files/<ab>/<abcd...>    a file of a checkpoint, named by its SHA-256 and, in a bucket, its generation
//	files/increments/<name> an increment, compressed with zstd; in a bucket its name has a generation too
//	changes/<line>/<name>   a segment, compressed with zstd: segment.go
//	lock, create.lock, tmp/ in a directory: locks, and objects that are being written
//	locks/                  in a bucket: locks
//
// With a [Key], everything in backups/, files/ and changes/ is an age file. The layout is a file format, and should not
// be changed.
//
// # Invariants
//
//  1. An object is visible only when it is complete and durable. So a killed writer or a full disk leaves
//     the existing objects intact.
//  2. A manifest exists only if all its files do. A backup writes its manifest last. Only Prune removes
//     files, and it removes manifests first. A backup that has lost its lock removes its own manifest if
//     files are missing.
//  3. Prune does not start while a Creation holds a lock. The new backup has no manifest yet, so its files would look
//     unused. In a bucket, the lock of a frozen Prune can expire, and a backup can then start. Prune spares that
//     backup's files too: see [Repository.Prune].
//  4. Segments need no lock. The segments of two writers overlap, and a restore skips duplicate changes.
//  5. Retention does not read the clock, so a clock jump cannot expire all backups (nextSteadyTime).
//  6. A location that holds objects with unrelated names cannot become a repository, because Clean and Prune could
//     delete them.
//
// A Repository is safe for concurrent use. A Creation or a Restore is not.
package backup
