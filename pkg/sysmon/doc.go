// Package sysmon reduces the CPU use of the Go runtime's monitor thread in a server with a light, steady load.
//
// The monitor sleeps while all Ps (the runtime's logical processors) are idle. Any blocking system call wakes it, and
// it then polls every 20 µs until all Ps are idle again. For example, if the server handles a single write, the monitor
// polls until that write is synced to disk. In a server that serves kube-apiserver, this polling takes a sixth of the
// server's CPU time.
//
// The cost comes from waking up: each wake-up resets the interval to 20 µs. In a busy program the monitor never sleeps,
// so nothing resets the interval, and it gradually grows to 10 ms. [KeepAwake] imitates such a program by holding one P
// in a system call, so that the Ps are never all idle.
//
// The held P does not delay the garbage collector, but it cannot run other goroutines. So when the load grows,
// KeepAwake releases the P within half a second.
//
// BenchmarkSyscall counts the context switches saved. A change in the Go runtime could end this saving, but would not
// affect correctness.
//
// cmd/pebbledash/app runs KeepAwake. Package nonblock avoids waking the monitor for reads and writes of sockets.
package sysmon
