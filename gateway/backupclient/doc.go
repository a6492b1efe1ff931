// Package backupclient fills a repository (storage/backup) from a cluster. [Run] adds one backup, as
// "pebbledash backup create" does. A [Follower] adds backups by schedule and the changes between them, as
// "pebbledash backup follow" does. The server's side is gateway/backup.go and gateway/backup_changes.go.
//
// # Invariants
//
//  1. A backup joins a line only if the member has confirmed the line's newest mark. So a cluster that
//     was restored or replaced begins a new line.
//  2. A Follower keeps its position only in the repository, and buffers no changes. It may be killed at
//     any time.
//  3. A Follower's schedule and lag are measured by the monotonic clock.
//
// Run may be called concurrently, each call with its own Creation.
package backupclient
