// Package lease tracks the cluster's leases in memory. storage/mvcc stores them on disk, with their attached keys.
//
// Every member knows which leases exist, but only core's leader counts down their time. That member is called the
// primary. It periodically writes a checkpoint to the log. The checkpoint says how much time a lease has left. The next
// primary continues from there.
//
// storage/internal/leasing and storage/member make two kinds of calls:
//
//   - Effects from the log, on every member and in log order: [Lessor.Granted], [Lessor.Revoked],
//     [Lessor.Checkpointed]. They are idempotent, so a replay does no harm.
//   - The work of the primary: [Lessor.Renew], [Lessor.TimeToLive], and the expiry loop (see [Lessor.Wait]).
//     A member is the primary from [Lessor.Promote] until [Lessor.Demote].
//
// # Files
//
//	lessor.go      the Lessor, effects from the log, lookups of leases, TTL limits, and time arithmetic
//	primary.go     promotion, demotion and pausing; waiting for due work, and expiring leases
//	renew.go       renewals, and their waits for a revocation or a checkpoint
//	checkpoint.go  scheduling checkpoints, handing out the due ones, and retrying them
//	countdown.go   the time by which leases age
//	queue.go       the heap that orders leases by due time
//	metrics.go     metrics
//
// # Invariants
//
//  1. A lease lives for at least its TTL after its grant or its last acknowledged renewal, across
//     any changes of leader. A new primary gives every lease the time left at its last checkpoint,
//     or else its full TTL. It adds the grace period passed to Promote.
//  2. A lease cannot be renewed once [Lessor.Expired] has returned it, because its revocation may commit at any time.
//     A new primary first applies all earlier log entries, so it can safely renew the leases that remain.
//  3. A renewal is acknowledged only after the lease's checkpoint is cleared. An old checkpoint such as "10 s left"
//     would make the next primary expire the lease too early. See [Lessor.Renew].
//  4. Leases expire only on the primary.
//
// # Time
//
// Time comes from pkg/clock, as the duration since the Lessor was made, so changes of the system's
// clock have no effect. TTLs are whole seconds, as in etcd.
//
// Time in which nobody can renew does not count. The owner keeps calling [Lessor.Serving], and leases age by at most
// [Config.MaxSilence] between two calls. Expiries, checkpoints and [Lessor.TimeToLive] all follow this one countdown.
//
// All methods may be called concurrently.
package lease
