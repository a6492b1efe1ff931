// Package workload puts a server under a closed-loop load: many clients share a few connections, and each client sends
// one request at a time. The package calls gRPC directly to keep its CPU cost low, because it runs on the same machine
// as the server.
//
//	load.go        the kinds of load, and their selection by name
//	shape.go       the numbers of connections and clients
//	client.go      one client of each kind
//	run.go         runs the clients: prepare, warm up, measure
//
// Loads may run on the same store in any order.
package workload
