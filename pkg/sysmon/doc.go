// Package sysmon reduces the CPU use of the Go runtime's monitor thread in a server with a light, steady load.
//
// The monitor periodically polls the Ps, the scheduler's slots for running goroutines. It starts by polling every 20
// µs, and gradually slows down to every 10 ms. When all Ps are idle, it goes to sleep. The next blocking system call
// wakes it, and it starts again at 20 µs.
//
// A lightly loaded server is idle between writes. So each write wakes the monitor, which then polls at full speed
// during the disk sync. Under load from kube-apiserver, this polling takes a sixth of the server's CPU time.
//
// [KeepAwake] avoids this cost by keeping one P occupied with a system call that just waits. The monitor then never
// goes to sleep, so it stays at its slowest polling rate.
//
// The occupied P does not delay the garbage collector, but it cannot run other goroutines. So when the load grows,
// KeepAwake releases the P within half a second.
//
// BenchmarkSyscall counts the context switches saved. A change in the Go runtime could end this saving, but would not
// affect correctness.
//
// cmd/pebbledash/app runs KeepAwake. Package nonblock avoids waking the monitor for reads and writes of sockets.
package sysmon
