// Package compaction removes old versions from the state. storage/member passes committed compactions to a [Queue],
// which puts them into effect. A [Scrubber] then deletes the versions, and a [TombstoneWriter] finishes bulk deletes.
//
// # Invariants
//
//  1. A compaction takes effect in all groups at once, when its revision is closed and published to the watchers.
//  2. The member stops serving old versions before they are deleted.
//
// All methods may be called concurrently, but each loop runs only once.
package compaction
