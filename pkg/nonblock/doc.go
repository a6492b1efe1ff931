// Package nonblock reads and writes non-blocking sockets without telling Go's scheduler.
//
// An ordinary system call wakes the runtime's monitor thread, which then polls until the process is idle again. On a
// lightly loaded server, this doubles the context switches of a request. A small read or write on a non-blocking socket
// returns at once, so it does not need the monitor. Large reads and writes use ordinary system calls. With the race
// detector, all reads and writes do.
//
// gateway/transport calls [Read] and [Writev] on the sockets of clients. [Wrap] is for connections below TLS and gRPC.
// Everything may be called concurrently.
package nonblock
