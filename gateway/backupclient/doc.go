// Package backupclient fills a repository (storage/backup) from a cluster. [Run] adds one backup, as "pebbledash backup
// create" does. A [Follower] adds backups on a schedule and stores the changes between them, as "pebbledash backup
// follow" does. The server's side is gateway/backup.go and gateway/backup_changes.go.
//
// # Invariants
//
//  1. Backups are grouped into lines. A line is one unbroken sequence of a cluster's revisions. A backup joins a line
//     only if a member recognizes the fingerprint (backup.Mark) of the line's newest revision. So a cluster that was
//     restored or replaced begins a new line.
//  2. A Follower keeps its position only in the repository, and buffers no changes. It may be killed at
//     any time.
//  3. A Follower's schedule and lag are measured by the monotonic clock.
//
// Run may be called concurrently, if each call has its own destination (a backup.Creation).
package backupclient
