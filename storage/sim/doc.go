// Package sim provides a model of etcd's semantics, and generates random requests. Tests use these requests to compare
// the store with the model. The model is kept simple, so that it does not share the store's bugs.
//
//	model.go      the reference: every change ever made, in one slice
//	gap.go        models the gaps that failures leave in the revisions
//	hash.go       the model's HashKV
//	generator.go  random requests on a few keys, aimed at edge cases
//	history.go    compares every response of a Target with the model's, and keeps a Tally (one caller only)
//	recorder.go   records each Call that concurrent callers make
//	replay.go     orders the recorded calls, then compares them with the model
//	bounds.go     the lowest and the highest revision at which a recorded call could have run
//	same.go       compares a store's whole content with the model
//	collect.go    joins the chunks of a streamed read
//	format.go     formats requests, responses and events as text
//
// The tests here run a member through crashes and disk faults. They use the same seeds in every
// run, or new ones with PEBBLEDASH_SEED=new. A failure prints the command that repeats it. The
// repetition is exact for one caller, and approximate for concurrent callers.
//
//	go test ./storage/sim -run TestCrashes -seed 4711
//	go test ./storage/sim -factor 20        many more random runs
//
// Another test compares the model with a real etcd:
//
//	PEBBLEDASH_ETCD=/path/to/etcd go test ./storage/sim -run TestModelAgreesWithEtcd
//
// # Invariants of the model
//
//  1. The model never forgets a change. A compaction only raises the revision below which reads
//     are refused.
//  2. A request either changes no key, or makes one new revision.
//
// [Recorder] is the only type in this package that is safe for concurrent use.
package sim
