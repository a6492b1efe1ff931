// Package evaluate turns requests into effects and answers (see [5] in gateway/doc.go).
//
// At the sequencer each group has an Evaluator. It evaluates writes one after another, against the
// group's applied state (storage/mvcc) with the effects in flight on top: those that are proposed
// to raft and not applied yet. A request that changes something adds its effects to the entry that
// is being built. A request that changes nothing adds none. An entry can be applied without the
// request, and without any other state.
//
// A request that changes a key takes the next revision only when it can no longer fail, so that no
// revision is skipped. Until then it is evaluated with a provisional revision.
//
// A MultiGroup evaluates requests whose keys are in several groups (Needs), and requests about
// leases in which several groups take part (ErrMultiGroup). It works on the states of all groups
// (storage/keyspace) while the groups concerned are held. The code is the same; only the scope
// differs (stage.go).
//
// The same code answers reads, from the applied state at one revision.
//
// An evaluation has no effect until it has succeeded. An error, or a panic, ends one request and
// does not affect the others of its entry.
//
// Answers, revisions and events do not show how many groups there are: storage/sim compares four
// groups with the model of a single etcd (TestGroups).
//
// storage/group orders, logs and applies the requests.
//
// An Evaluator and a MultiGroup are not safe for concurrent use. Read, ReadTxn and Stream may be
// called concurrently with each other and with them.
package evaluate
