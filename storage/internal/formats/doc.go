// Package formats looks after the cluster's format level. A [Tracker] follows it, and converts older rows. A [Raiser]
// raises it to the newest that all members can read. storage/member runs their loops.
//
// # Invariants
//
//  1. The level only rises.
//  2. Every member's data directory records a level before any member writes its formats.
//
// All methods may be called concurrently, but each loop runs only once.
package formats
