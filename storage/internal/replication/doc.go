// Package replication keeps the other members' replicas supplied. A [Transport] carries the messages and snapshots of
// storage/group, and a [Truncator] drops the log entries that no replica needs. storage/member creates both.
//
// # Invariants
//
//  1. A log is truncated only up to the last entry that the state has on disk. A periodic check flushes the state when
//     SnapshotCount entries are waiting to be truncated.
//  2. For slow followers, the log keeps CatchUpEntries extra entries, unless they take too much disk space.
//  3. A member with a CORRUPT alarm sends no snapshots.
//
// All methods may be called concurrently, but each loop runs only once.
package replication
