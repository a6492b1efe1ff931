// Package records caches the tables of cluster data, such as users and alarms, for the parts of a member. [Sightings] keeps
// one of them: the times at which a migration has seen its source.
//
// # Invariants
//
//  1. storage/member calls Apply after each change to a table, and Invalidate after a snapshot.
//  2. Rows that were returned never change.
//  3. An absence is recorded before its first revision is stored.
//
// All methods may be called concurrently.
package records
