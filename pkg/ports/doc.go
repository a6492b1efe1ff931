// Package ports provides loopback addresses for the servers of tests and benchmarks.
//
// The ports lie below Linux's ephemeral range (32768 and up), which is used for outgoing connections. A client that
// keeps dialling a stopped server on an ephemeral port could get that port as its source port. TCP would connect the
// client to itself, and the server could not listen again.
//
// Tests run in several processes at once. A server may begin to listen long after its port was chosen, or may
// be down for a while, so another process could mistake the port for a free one. To prevent this, each process
// reserves a block of ports by listening on the block's first port. A process hands out a port a second time
// only when it has no unused ports left and finds no free block.
package ports
