// Package formats raises the cluster's format level to the newest that all members can read, and converts older rows.
// storage/member runs its loops.
//
// # Invariants
//
//  1. The level only rises.
//  2. Every member's data directory records a level before any member writes its formats.
//
// All methods may be called concurrently, but each loop runs only once.
package formats
