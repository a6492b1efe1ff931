// Package ports provides loopback addresses for the servers of tests and benchmarks.
//
// All ports are below 32768, because Linux assigns the higher ports to outgoing connections. Such a connection could
// take the port of a stopped server, and keep the server from restarting.
//
// Tests run in several processes at once, and two processes must not pick the same port. So each process reserves whole
// blocks of ports, by listening on the first port of each block. If no free block is left, ports are reused.
package ports
