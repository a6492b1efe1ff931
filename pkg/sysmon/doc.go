// Package sysmon saves the CPU that the Go runtime's monitor thread uses in a server with a light, steady load.
//
// The monitor sleeps while all Ps (the runtime's logical processors) are idle. Any blocking system call wakes it, and
// it then polls every 20 µs until all Ps are idle again. A write that arrives alone therefore pays for the monitor's
// polling during its sync: a sixth of the server's CPU below kube-apiserver.
//
// If the monitor never sleeps, it backs off to one poll in 10 ms, as it does in any busy program. [Calm] achieves
// that by keeping one P in a system call. That P does not delay the garbage collector, but it runs no other goroutine,
// so Calm releases it within a quarter of a second when the load grows. If a future runtime behaves differently, only
// the saving is lost; BenchmarkSyscall shows it.
//
// cmd/pebbledash/app runs Calm. Package nonblock avoids waking the monitor for reads and writes of sockets.
package sysmon
