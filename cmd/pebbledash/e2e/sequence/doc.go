// Package sequence sends the same sequence of random requests to etcd and to Pebbledash over gRPC, and compares every
// response and every event. The package contains only tests.
//
//	main_test.go     the servers to compare, the number of requests, and the seed
//	plan_test.go     generates the requests
//	step_test.go     one request, and how it is sent
//	answer_test.go   removes the deliberate differences from responses
//	system_test.go   a system under test (etcd or Pebbledash), with one or three members
//	watch_test.go    a system's watch streams, and their responses
//	runner_test.go   sends the requests, and reports the first difference
//	lost_test.go     a compaction that cancels a new watch (exception 11 below)
//	shrink_test.go   shortens a sequence that shows a difference
//
// Run it with one of:
//
//	make sequence                                                  10,000 requests
//	make sequence OPS=500 SEED=7
//	go test ./cmd/pebbledash/e2e/sequence -ops 500 -seed 7
//	PEBBLEDASH_CONFORMANCE_TARGET=etcd go test ./cmd/pebbledash/e2e/sequence
//
// The last command compares a single etcd member with an etcd cluster of three. Both sides are etcd, so any
// failure is a bug in the test.
//
// The requests come from storage/sim's generator: puts, deletions, nested transactions, ranges in all forms and
// at old revisions, compactions and leases. The generated keys cover all groups and the borders between groups. The
// test adds Kubernetes' transactions, RangeStream, serializable reads, queries for a lease's TTL and keys,
// HashKV, and invalid requests. It also opens and cancels watches of all kinds, at any time. In a cluster, each
// request goes to a random member.
//
// The responses must be equal, including the header's revision. Errors must have the same code and text.
// The exceptions:
//
//  1. Ids of members and of the cluster, and raft terms, may differ.
//  2. etcd 3.7 omits the lease from a keys-only response, unless the response is sorted by value. Pebbledash
//     includes the lease, as etcd's documentation says.
//  3. If a range has a sort target but no order, etcd applies the limit in key order, before it
//     sorts. The test sends such requests without a limit.
//  4. When etcd sorts more than twelve keys, ties come out in any order. So the test sends such ranges without a limit,
//     and orders the ties by key before comparing.
//  5. RangeStream with a sort target and no order is not sent, because etcd sorts each chunk separately.
//  6. The test skips HashKV at the revision of a compaction. That hash depends on the previous compaction, and a slow
//     member may carry out two compactions as one. storage/sim checks these hashes.
//  7. A lease's remaining TTL may differ, and so may the order of leases and of a lease's keys.
//     No lease expires during the test.
//  8. Pebbledash refuses a request that puts a key in one nested transaction and deletes it in a later one. etcd
//     accepts it. The test does not send such requests.
//  9. If a compaction cancels a watch, the header of that response may differ. etcd's header is empty.
//  10. A member may lag when it answers from its own state (serializable reads, leases, hashes, the start
//     of a watch). The test therefore sends the member a linearizable read before such a request.
//  11. etcd waits up to 100 ms before it sends past events to a new watch, while Pebbledash sends them at once. So a
//     compaction during that wait cancels the watch only in etcd. The test stops comparing such a watch.
package sequence
