// Package lease keeps a member's view of the cluster's leases: which exist, their time to live,
// and, on the member that tracks time, when each one expires. All of it is in memory. storage/mvcc
// stores the durable part of a lease (ID, TTL, last checkpoint) and the attached keys.
//
// storage/member makes two kinds of calls:
//
//   - Effects from the log, on every member and in log order: [Lessor.Granted], [Lessor.Revoked],
//     [Lessor.Checkpointed]. They are idempotent, so a replay does no harm.
//   - The work of the primary: [Lessor.Renew], [Lessor.TimeToLive], and the expiry loop (see [Lessor.Wait]).
//     The primary is the core group's leader, from [Lessor.Promote] until [Lessor.Demote].
//
// # Invariants
//
//  1. A lease lives for at least its TTL after its grant or its last acknowledged renewal, across
//     any changes of leader. A new primary gives every lease the time left at its last checkpoint,
//     or else its full TTL. It adds the grace period passed to Promote.
//  2. Once [Lessor.Expired] has returned a lease, its revocation may be in the log, so renewals wait for the
//     outcome. The lease becomes renewable again only at Promote, when no earlier revocation can commit.
//  3. A checkpoint cannot undo a later renewal. If "10 s left" stayed stored after a renewal, the next primary
//     would cut the lease short. So [Lessor.Renew] waits for any checkpoint in flight. Its caller must then clear the
//     stored time.
//  4. Leases expire only on the primary.
//
// # Time
//
// Time comes from pkg/clock, as the duration since the Lessor was made, so changes of the system's
// clock have no effect. TTLs are whole seconds, as in etcd.
//
// All methods may be called concurrently.
package lease
