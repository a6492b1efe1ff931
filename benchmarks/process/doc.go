//go:build linux

// Package process runs Pebbledash or etcd as a child process, and measures the resources that the child uses. It needs
// Linux's /proc. pkg/testing/server starts and stops the child.
//
//	process.go  one Server: its start until the first answer, its stop, and connections to it
//	cluster.go  several servers that form one store, their leader, their mirror, and their total usage
//	options.go  TLS, and the limit on memory
//	usage.go    one server's CPU time, memory and disk usage, and the machine's idle time
//	peers.go    the TCP segments between the members: counting them, and losing them
//	syscalls.go the members' system calls
package process
