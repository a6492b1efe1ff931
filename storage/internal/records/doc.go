// Package records caches the tables of cluster data, such as users and alarms, for the parts of a member.
//
// # Invariants
//
//  1. storage/member calls Invalidate after each change to a table.
//  2. Rows that were returned never change.
//
// All methods may be called concurrently.
package records
