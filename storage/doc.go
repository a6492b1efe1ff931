// Package storage contains the packages behind the gateway, and no code of its own. Each package's doc describes its
// task. Together the packages give these guarantees to the clients of any member. The brackets name the responsible
// packages.
//
//  1. Every change has a revision. Each request that changes keys gets a revision of its own. Revisions
//     increase across all groups. Unless a member fails, each revision is the previous one plus one. A store
//     that was never written is at revision 1. A migration keeps the source cluster's revisions, so it can skip
//     some. [revline, sequencer, group]
//  2. A request that changes nothing takes no revision. A change to records, leases or members takes a
//     revision only if it deletes keys. [evaluate]
//  3. A request makes either all of its changes, at one revision, or none of them. This holds for any number
//     of groups. [evaluate, sequencer, mvcc]
//  4. If a request completes before another begins, the second one sees the first, whichever members
//     they were sent to. [sequencer, revline, member]
//  5. A read at a revision shows every change up to that revision and no later change. Such a read is possible
//     until the revision is compacted. [mvcc]
//  6. An acknowledged change survives a crash. An unacknowledged one exists completely or not at
//     all. A revision that a client may have seen is never used again. [group]
//  7. A damaged log or state is refused at start, or stops the member. It is never served.
//     [group, mvcc, engine]
package storage
