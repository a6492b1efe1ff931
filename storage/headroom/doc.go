// Package headroom keeps a disk just below its limits, so that a small write meets no queue. A disk has two limits, one
// of bytes and one of operations. Each is given by a flag, or found while the disk is full.
//
// A [Disk] hears of all large writers, and gives each its share of an *allowance*, which is a little less than a limit:
//
//   - A heavy resource waits for bytes before its requests are evaluated (group.Pacer).
//   - The raft log waits briefly if syncs are scarce, so that more entries share one.
//   - Tables and blob files wait before each portion.
//
// Tables get what the log leaves, and a small share in any case. If that is too little, the state's debt slows the log.
//
// # Files
//
//	disk.go     the Disk: what writers tell it, and what they ask
//	finder.go   noticing that the disk is full, and measuring what it takes then
//	limit.go    one limit, its allowance, and the probes above it
//	bucket.go   a token bucket that can be overdrawn
//	limits.go   the value of --disk-limits
//	processors.go  the wait for processors, which makes writes seem slow
//	metrics.go  the limits and the use, for Prometheus
//
// # Invariants
//
//  1. A found limit is a rate that the disk has taken while it was full.
//  2. A found limit is kept only while it helps. If the disk stays full below it, the limit is dropped. So slowness that
//     has another cause cannot lower the limit step by step.
//  3. A found limit holds the raft log back only while the disk is busy, and has lately been full at that limit.
//  4. Without a known limit, nothing waits.
//
// The methods of a Disk may be called concurrently. A nil Disk has no limits.
package headroom
