// Package ports provides loopback addresses for the servers of tests and benchmarks.
//
// All ports are below 32768, because Linux assigns the higher ports to outgoing connections. Such a connection could
// take the port of a stopped server, and keep the server from restarting.
//
// Tests run in several processes at once, and two processes must not pick the same port. So each process hands out
// ports from its own blocks of ports. It reserves a block by listening on the block's first port. When it runs out of
// both ports and free blocks, it reuses its earlier ports.
package ports
