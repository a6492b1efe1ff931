// Package admission decides whether a request may run now, must wait, or is refused (see [2] in
// gateway/doc.go). The gateway calls [Limiter.Arrive] before it serves a call, [Visit.Wait] or
// [Ticket.Enqueue] if it has to wait, and [Visit.Leave] at the end.
//
// # Seats and queues
//
// A running request occupies one seat. A list occupies one for each quarter of a megabyte that it
// is expected to return, judged by earlier lists of the same kind (width.go). A request that finds
// no free seat waits in a fair queue (fair.go), as in kube-apiserver. A flow is the requests of one
// client for one resource (flow.go). Shuffle sharding gives each flow a few of the many queues, so
// that a flood fills its own queues and not those of others. Queues are bounded in length, bytes
// and time. Beyond that the answer is etcd's "too many requests".
//
// While seats are free and nobody waits, a request needs only one atomic operation (gate.go).
// Otherwise a [Ticket] takes it through the queues, with or without a goroutine.
//
// # Classes
//
// Each class has seats and queues of its own, and lends none to others: a borrowed seat could not
// be guaranteed to its owner.
//
//	exempt    health checks, status, members, lease revokes; no limit
//	leases    node leases, and those of kube-apiserver     1/4 of the mutating limit
//	mutating  all other requests that may change keys      3/4 of it
//	lists     ranges of more than one key                  1/2 of the other limit
//	readonly  reads of one key                             1/2 of it
//	passwords logins, and passwords that are set           1/4 of the processors
//
// Leases are separate because Kubernetes gives up a node whose lease is late. Lists are separate
// because one takes as long as thousands of single reads. Exempt requests show whether the member
// lives, or are needed by an operator in an emergency. At the quota, requests that free space are
// exempt too. Watches, keep-alives of leases and snapshots last long; they are bounded by number
// where they are served, and are exempt here. Traffic between members uses other listeners.
//
// Comparing a password takes a tenth of a second of a processor, on purpose, and anybody may send
// one. So passwords always have a limit, whatever the flags say.
//
// The limit of a resource is another gate, before that of the class. A request that waits there
// occupies no seat.
//
// # Processors
//
// Seats bound memory and the disk's queue, but Go's scheduler knows no classes. So at most half of
// the processors, and at least one, run long lists ([Visit.Compute]), which yield now and then.
// With few processors Go uses twice as many threads (cmd/pebbledash/app), so that the kernel takes
// turns too. Taking seats from writes while many goroutines are runnable did not help: writes
// became a third slower, and renewals of leases not measurably faster.
//
// # Invariants
//
//  1. No more seats of a gate are taken than it has.
//  2. No request overtakes another that waits at the same gate, except by the order of the fair
//     queues.
//  3. Every admitted request leaves: its seats come back after a panic, a cancelled call and a
//     timeout too.
//  4. A request that need not wait takes no lock and allocates nothing.
//
// All methods of a Limiter may be called concurrently. A Visit belongs to one goroutine at a time.
package admission
