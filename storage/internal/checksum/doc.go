// Package checksum finds members whose data differ. A [Hasher] computes this member's checksums, and a [Comparer]
// compares them with those of the others. storage/member calls both.
//
// # Invariants
//
//  1. Checksums that include old versions are compared only at the same compacted revision.
//
// All methods may be called concurrently.
package checksum
