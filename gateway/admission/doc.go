// Package admission decides whether a request may run now, must wait, or is refused. Connections are limited
// elsewhere, by pkg/entrance.
//
// A request needs seats to run. A gate is a fixed number of seats, with queues for the requests that wait for them.
// Requests are divided into classes, such as lists and writes, and each class with a limit has its own gate.
//
// The gateway calls [Limiter.Arrive] before it serves a request, and [Visit.Leave] afterwards. If the request has to
// wait, the gateway also calls [Visit.Wait] or [Ticket.Enqueue].
//
// # Files
//
//	limiter.go            the Limiter, its configuration, and the reasons for refusals
//	visit.go              one request's seats and CPU slot, from arrival to departure
//	class.go              the classes, and the classification of requests
//	resource.go           the state and counters of each resource
//	width.go              size estimates and seat counts for lists
//	unseated.go           the writes that need no seat
//	gate.go               a set of seats with its queues
//	flow.go               identification of clients and their flows
//	fair.go               fair queueing with shuffle sharding
//	ticket.go             a request's wait for seats, blocking or asynchronous
//	handoff.go            notification of waiting requests that have received seats
//	metrics.go, debug.go  metrics, and a debug page of gates and queues
//
// # Seats and queues
//
// Most requests occupy one seat. A list occupies one seat for each 256 KiB that it is expected to return, judging by
// earlier lists of the same kind. A transaction occupies the seats of all its lists, including those in nested
// transactions. The seats of one request are capped at a quarter of the limit for lists.
//
// A write of one key, which is all that kube-apiserver writes, normally takes no seat of its class. It waits in the fair
// queue of its raft group instead. It needs a seat only if its resource has a large backlog there (unseated.go).
//
// A request that finds no free seat waits in a fair queue, as in kube-apiserver. A flow consists of the requests of one
// client for one resource. Shuffle sharding gives each flow a few of the many queues, so that a flood fills only its
// own queues. Queues are bounded in length, bytes and time. A request that exceeds a bound gets etcd's error "too many
// requests".
//
// While seats are free and nobody waits, a request takes its seats without locking. Otherwise it waits in the queues
// with a [Ticket], which does not need a goroutine.
//
// # Classes
//
// Classes do not lend seats to each other, because a lent seat might not be available when its owner needs it.
//
//	exempt     see the list below                             no limit
//	leases     Kubernetes Lease objects, masterleases/        1/4 of Config.MaxMutatingInflight
//	mutating   all other requests that may change keys        3/4 of Config.MaxMutatingInflight
//	lists      ranges of more than one key                    1/2 of Config.MaxInflight
//	readonly   reads of one key, lease queries, hashes        1/2 of Config.MaxInflight
//	passwords  logins, and requests that set a password       1/4 of the processors
//
// Leases have their own class because Kubernetes considers a node lost if its lease is renewed late. Lists are separate
// because one list takes as long as thousands of single reads.
//
// The exempt class consists of:
//   - health checks, and requests that an operator needs in an emergency, such as status, membership and lease revokes
//   - deletes and compactions while the storage quota is reached, except in transactions that also put or list keys
//   - watches, lease keep-alives and snapshots, which are long-lived and are limited by their own handlers
//
// Traffic between members uses other listeners, and does not pass through this package.
//
// Checking a password deliberately takes a tenth of a second of CPU time, and any client may send a password. So the
// passwords class always has a limit, regardless of the flags.
//
// A resource, such as pods, can be given a limit of its own, which is an additional gate. A request passes the
// resource's gate before the class's gate, so it holds no seat of its class while it waits for the resource.
//
// # Processors
//
// Seats do not limit CPU time, so large lists could keep all of Go's threads busy. To prevent this, lists that take
// more than one seat may use only half of the GOMAXPROCS threads ([Visit.AcquireProcessor]). They also yield
// periodically. This limit does not cover the lists in a transaction, which take only seats.
//
// [New] computes this limit once. On a small machine, cmd/pebbledash/app doubles GOMAXPROCS afterwards, which does not
// raise the limit. With 4 CPUs, for example, two such lists can run at a time.
//
// # Invariants
//
//  1. A gate never has more seats in use than its limit.
//  2. Only the fair queues can let a request overtake an earlier request that waits at the same gate.
//  3. Every admitted request releases its seats, even after a panic, a cancellation or a timeout.
//  4. A request that does not have to wait is admitted without an allocation, and takes its seats without a lock. The
//     exception is the first request for each resource.
//
// All methods of a Limiter may be called concurrently. A Visit belongs to one goroutine at a time.
package admission
