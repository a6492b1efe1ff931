// Package ports gives tests and benchmarks loopback addresses for their servers.
//
// The ports lie below the range that Linux uses for outgoing connections (32768 and up). In that
// range a client that keeps dialling a stopped server can get the server's port as its own. TCP
// then connects the client to itself, and the server cannot listen again.
//
// Tests run in several processes at once, and a server may listen long after its port was chosen,
// or be down for a while. So a process reserves a block of ports by listening on the first of them.
// It hands out a port twice only when it has no unused ones.
package ports
