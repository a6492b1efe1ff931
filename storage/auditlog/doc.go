// Package auditlog stores the write requests that kube-apiserver reports through its audit webhook. Each request names
// its user. Package gateway/objects/authors adds the requests to the log, and later matches them with the versions of keys in
// the history (storage/history), to show which user made a change.
//
// The log is a separate Pebble database in the history's directory, and is not part of raft's state. kube-apiserver
// reports a request to only one member. That member stores the request, and also adds it to a table called the outbox.
// The other members copy requests from that outbox (follow.go). The oldest requests are trimmed when they expire, or
// when the log outgrows its size limit.
//
// # Files
//
//	log.go      Log: Open, Close, Add with its queue and writer, and Find
//	request.go  Request and Verb
//	keys.go     the tables' keys, and the encoding of a request as a row
//	follow.go   serving this member's outbox, and copying from the other members' outboxes
//	trim.go     deletion of old requests and outbox entries
//	metrics.go  the metrics
//
// # Layout
//
// The first byte of a key selects one of four tables. Numbers take 8 bytes, and every key ends with an extra zero byte.
//
//	table     key                                                    value
//	cursors   'c' memberID                                           how far that member's outbox has been copied
//	floor     'f' uint64(0)                                          the size limit's cutoff time, in Unix minutes
//	outbox    'o' sequence                                           requests as JSON, one per line
//	requests  'r' resource 0x00 minute name 0x00 class end checksum  one request as JSON
//
// The parts of the keys are:
//   - "resource" and "name" form the object's etcd key, such as "/registry/pods/" and "default/web".
//   - "end" is the request's end time in Unix milliseconds, and "minute" is that time in minutes.
//   - "class" is one byte that tells whether the request was fast or slow (see durationClasses).
//   - "sequence" numbers the outbox entries. It is roughly the Unix time in nanoseconds, so that the numbers keep
//     rising after a member loses its log.
//
// The layout is part of the file format, and should not be changed.
//
// # Invariants
//
//  1. A request that arrives twice, from kube-apiserver or from another member, is stored in the same row.
//  2. Add never waits for the disk. It drops and counts the requests that do not fit its queue.
//  3. Find never returns an expired request.
//  4. If the database fails, the member continues without it.
//
// # Limitations
//
//   - A member that was away can copy only the requests of the last hour, or of the shortest retention if that is less.
//   - The size limit deletes no request that is dated after the member's clock. So the log can exceed it while that
//     clock is behind.
//   - If the log reaches its size limit while the clock is ahead, it may lack all requests up to the time that the
//     clock showed. The remedy is to correct the clock, stop the member, and remove the log.
//
// A Log may be used concurrently.
package auditlog
