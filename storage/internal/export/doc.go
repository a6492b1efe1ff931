// Package export copies a running member's data out: as checkpoints and change sets for backups, and as etcd's snapshot
// file. storage/member calls it for the gateway.
//
// # Invariants
//
//  1. A copy holds all groups at one revision.
//  2. A change set continues only a mark that belongs to this cluster's revisions.
//  3. During a migration, a checkpoint or a change set offers only states that the source had, at the time when it had them.
//
// The methods of Backups may be called concurrently. A Checkpoint is not safe for concurrent use.
package export
