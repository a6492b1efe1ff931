// Package statedb opens and flushes a member's state, sizes its block cache and memtables, and makes hard-linked copies
// for the parts that scan it.
//
// # Invariants
//
//  1. The state is durable only up to its last flush. The raft logs have the rest.
//  2. A reader starts a flush only after the disk has passed [engine.DB.CheckWritable].
//     A reader that can do without a flush also demands [engine.DB.HasAmpleRoom].
//
// All methods but Close may be called concurrently, but each loop runs only once.
package statedb
