// Package auditlog stores the write requests that kube-apiserver reports through its audit webhook. They show which
// user made a change: gateway/authors adds the requests to the log, and matches them with the versions of keys in the
// history (storage/history).
//
// The log is a separate Pebble database in the history's directory, and is not part of raft's state. kube-apiserver
// reports a request to only one member. That member stores the request, and also adds it to a table called the outbox.
// The other members copy requests from that outbox (follow.go).
//
// # Layout
//
//	key                                                               value
//	'c' member (8)                                                    cursor (8): the last entry copied from its outbox
//	'f' 0 (8)                                                         minute (8): older requests were deleted for space
//	'o' sequence (8)                                                  requests as JSON, one per line
//	'r' resource 0 minute (8) name 0 class (1) end (8) checksum (8)   a request as JSON
//
// In this table:
//   - Each key is followed by a zero byte (engine.AppendPrefix), which is not shown.
//   - "(8)" is a length in bytes, and "0" is a zero byte, or eight of them in the 'f' row.
//   - "resource" is the common prefix of a resource's keys, and "name" is the rest of a key.
//   - "end" is the request's end time in Unix milliseconds, and "minute" is that time in minutes.
//   - "class" separates short requests from long ones, which keeps searches fast (see durationClasses).
//   - "sequence" is roughly the Unix time in nanoseconds. So even if the log is lost, new entries sort after the other
//     members' cursors.
//
// The layout is part of the file format, and should not be changed.
//
// # Invariants
//
//  1. A request that arrives twice, from kube-apiserver or from another member, is stored in the same row.
//  2. Add never waits for the disk. It drops and counts the requests that do not fit its queue.
//  3. Find returns no request that ended before Config.Horizon.
//  4. If the database fails, the member continues without it.
//
// A Log may be used concurrently.
package auditlog
