// Package kvsvc implements the KV and Lease services, and the space quotas that their writes obey. It is step [1] in
// gateway/doc.go. Package gateway creates and registers the servers, and runs the [QuotaMonitor].
//
// The transport passes writes and single-key reads to [Server.ServeBatch]. All other calls, and those that ServeBatch
// declines, reach their handlers through gateway/internal/call.
//
// # Files
//
//	server.go           the KV service: its Store and Config, Put and DeleteRange
//	range.go            Range and RangeStream
//	txn.go, compact.go  Txn and Compact
//	write.go            the steps that all writes share
//
//	async_call.go       a write or a single-key read that has no goroutine of its own
//	call_batch.go       starting async calls in batches, and answering a batch's writes
//	read_batch.go       the goroutines that answer the reads of a batch
//
//	admit_list.go       admission of lists, and the choice of how to answer them
//	list_seats.go       the seats and the CPU slot that a list holds until its answer is sent
//	long_list.go        a long answer to Range, streamed as it is read from the store
//	key_list.go         a long answer to Range without values, encoded in one pass
//
//	lease.go            the Lease service
//	lease_keepalive.go  its stream of renewals
//	quota.go            the checks of alarms and of all space quotas
//	quota_monitor.go    the store's quota, for writes that come through other members
//
// # Invariants
//
//  1. A call gets the same answer, metrics and checks in a batch as on a goroutine of its own.
//  2. ServeBatch does not block, and neither does the code that answers a batch's writes.
//  3. A list that was cut short never looks complete.
//
// All methods may be called concurrently. Most tests need a whole server, so they are in package gateway.
package kvsvc
