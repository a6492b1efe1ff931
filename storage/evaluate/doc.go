// Package evaluate turns requests into effects and answers. It is step [5] of the request path in gateway/doc.go.
//
// At the sequencer, each raft group has an Evaluator. It evaluates writes one after another, and builds the group's log
// entries. A request that changes something adds its effects (the resulting changes) to the current entry; other
// requests add nothing. An entry can be applied without the request, and without any other state.
//
// Each write sees all earlier writes, including those that raft has not committed yet. For this, the Evaluator keeps
// the unapplied changes in memory, and layers them over the group's applied state (storage/mvcc).
//
// A write is evaluated with a provisional revision, and gets its final revision only if it succeeds. So a failed write
// does not use up a revision.
//
// A MultiGroup evaluates the requests that involve several groups (see Needs and ErrMultiGroup). One example is a
// transaction with keys in two groups. Another is the revocation of a lease that has keys outside core: it deletes the
// lease from core, and the keys from their groups. A MultiGroup reads the states of all groups (storage/keyspace).
// While it evaluates, the affected groups are paused ("on hold"), and evaluate no other requests.
//
// The package also answers reads, from the applied state at one revision.
//
// An evaluation changes nothing until it has succeeded. An error or a panic fails only one request. The other requests
// in the same entry are not affected.
//
// Answers, revisions and events do not depend on the number of groups. TestGroups in storage/sim checks that a store
// with four groups behaves like a model of etcd.
//
// storage/group orders the requests, and logs and applies their effects.
//
// An Evaluator and a MultiGroup are not safe for concurrent use. Read, ReadTxn and Stream may be called from
// any goroutine at any time.
//
// # Files
//
//	op.go             Op, the simple operations, Result, and estimates of an operation's size
//	needs.go          the groups that a request touches
//	config.go         the configuration, and the limits on a request's changes
//	state.go          the interfaces to the applied state
//
//	evaluator.go      the Evaluator, which builds one group's entries
//	multigroup.go     the MultiGroup, which builds effects for several groups
//	stage.go          the code that Evaluator and MultiGroup share: the Do method, and yielding to raft
//	tableversion.go   the refusal of requests whose permissions may have changed
//	request.go        one request's changes, from its provisional revision to its effects
//
//	single_ops.go     single operations: puts, deletes, reads within writes, compactions, leases, records
//	txn.go            Txn: transactions and their comparisons
//	range.go          Range: range reads, whole or streamed
//	range_sorted.go   streaming of sorted and filtered ranges
//	memory.go         the memory that an answer claims while it grows
//	answer_limit.go   the size of answers, and its limit
//	bulk.go           deletes of too many keys to list in an entry
//	import.go         replay of another cluster's changes during a migration
//
//	overlay.go        the unapplied changes of earlier requests
//	working_state.go  reads that merge the applied state, the overlay, and the request's own changes
//	merged_cursor.go  the cursor for scans of that merged state
//	keyruns.go        a list of changed keys that can be searched by range
//	head_cache.go     a cache of the metadata of recently used keys
package evaluate
