// Package sysmon reduces the CPU use of the Go runtime's monitor thread in a server with a light, steady load.
//
// The monitor sleeps while the process is idle. Waking it is expensive: it then polls the scheduler every 20 µs, and
// only gradually backs off to every 10 ms. A lightly loaded server is idle between writes, so each write causes a burst
// of rapid polling. Under load from kube-apiserver, these bursts take a sixth of the server's CPU time.
//
// [KeepAwake] prevents the bursts by making the process look busy all the time. To do so, it occupies one of the
// GOMAXPROCS scheduler slots with a system call that just waits. This does not delay the garbage collector. When the
// load grows, KeepAwake frees the slot within half a second.
//
// BenchmarkSyscall shows how many context switches this technique avoids. A change in the Go runtime could make the
// technique ineffective, but would not affect correctness.
//
// cmd/pebbledash/app runs KeepAwake. Package nonblock avoids waking the monitor for reads and writes of sockets.
package sysmon
