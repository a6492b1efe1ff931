// Package backupclient copies a cluster's data into a backup repository (storage/backup). [Run] implements "pebbledash
// backup create", which takes one backup. [Follower] implements "pebbledash backup follow", which takes backups on a
// schedule and also stores the changes between them. The server's side is in
// gateway/internal/service/backupsvc.
//
// # Files
//
//	creator.go    Run: chooses the member and the kind of backup; takes an incremental backup
//	line.go       finds the line that a cluster continues, or names a new one
//	full.go       takes a full backup: asks for a checkpoint, and receives its files
//	changes.go    the Changes RPC: reads a change set, or confirms a mark
//	hash.go       asks a member for its HashKV
//	stall.go      timeouts for a member that stops sending
//	follower.go   Follower: resumes, takes the scheduled backups, and prunes
//	segmenter.go  segmenter: the Follower's loop that stores a segment every few seconds
//	rehearser.go  rehearser: the Follower's loop that tries a restore on a schedule
//	metrics.go    the Follower's metrics
//
// # Invariants
//
//  1. Backups are grouped into lines. A line is one unbroken sequence of a cluster's revisions. A backup joins a line
//     only if a member confirms that the whole line is part of the cluster's past. So a cluster that was
//     restored or replaced begins a new line.
//  2. A Follower may be killed at any time, because the repository holds everything that it needs to resume.
//  3. A Follower uses the monotonic clock, so changes of the system time do not affect its schedule or its reported
//     lag.
//
// Run may be called concurrently, if each call has its own destination (a backup.Creation).
package backupclient
