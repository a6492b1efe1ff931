// Package rows lists every kind of request that a member serves: the methods of its gRPC services in their ordinary forms,
// its pages, and the commands. The wide benchmark (benchmarks/wide) times them, and the crowds (cmd/pebbledash/e2e/crowds)
// send them by the hundreds.
//
// [All] takes the methods from the services' descriptors, and fails if one has no row. [Fill] writes the keys, leases and
// users that the rows expect. A [Session] then runs one row at one member, through gRPC or JSON.
//
// # Files
//
//	row.go          a Row, and the list of all rows
//	session.go      the calls of one row at one member
//	stream.go       one call through gRPC or JSON, or of a page
//	store.go        the contents of a store, and its past
//	kv.go           the rows of the service KV
//	watch.go        those of Watch and of the health service
//	lease.go        those of Lease, Lock and Election
//	auth.go         those of Auth
//	maintenance.go  those of Cluster and Maintenance
//	own.go          those of the services that etcd does not have
//	pages.go        the probes, the metrics, the operators' API and the console
//	commands.go     the commands
//
// # Concurrency
//
// [Session.Prepare], [Session.Run] and [Session.Clean] may be called concurrently, unless the row is exclusive.
package rows
