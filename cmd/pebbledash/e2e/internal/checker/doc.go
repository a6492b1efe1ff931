// Package checker decides whether the answers that clients and watchers received can have come from a correct store.
// The test packages "crash" and "faults" use it. They send the requests, record them here, and call [Check] at the end.
//
//	op.go            requests, answers and outcomes
//	response.go      converts etcd's responses to answers
//	failure.go       what etcd's clients conclude from each error
//	recorder.go      all requests, with their times
//	watchlog.go      a watcher's deliveries
//	finalhistory.go  the events of every revision
//	history.go       all that a session has recorded, and Check
//	model.go         the specification of the store
//	judge.go         checks the requests against the events, in linear time
//	watchjudge.go    checks a watch against the events
//	porcupine.go     checks the requests again, by searching for a valid order
//
// # Rules
//
// The store is one object, which consists of a revision and all keys at that revision. Each change creates the next
// revision, and every response carries its revision. So the order of all answered requests is known. Each written value
// contains the ID of its request. So a watch of all keys reveals the revision at which each unanswered request took
// effect, if it did. Rules 1 to 5 make the history strictly serializable.
//
//  1. Each revision results from applying one whole request to the previous revision, and the request's response agrees
//     with that result.
//  2. Each acknowledged change has a revision of its own. A change of unknown outcome occurs at most once, and a refused
//     one never.
//  3. Each read, and each write that changed nothing, is correct at the revision in its header, or at the revision that
//     it asked for.
//  4. Once any client or watcher has seen a revision, a request that is sent later sees that revision or a newer one.
//     Serializable reads are exempt.
//  5. When a client sees a revision, all writes up to it have been sent.
//  6. A watcher gets every event of its keys exactly once, in order, in whole revisions, and before any progress
//     notification that covers it.
//  7. A lease ends by a revocation, or after its TTL. All its keys are then deleted in one revision.
//  8. Revisions have no gaps, except where the [History] allows them.
//
// [History.Runs] and [History.OneMember] add rules for a server whose restarts are known.
//
// Porcupine is the second opinion on the requests. It keeps its own state, and searches for an order that agrees with
// real time. A search that times out is a violation too.
//
// The tests plant faults in correct histories, and state which of the three checks must find each.
//
// Only [Recorder] and [WatchLog] are safe for concurrent use.
package checker
