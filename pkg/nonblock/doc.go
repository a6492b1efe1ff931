// Package nonblock reads and writes non-blocking sockets without telling Go's scheduler.
//
// An ordinary system call wakes the runtime's monitor thread, which then polls until the process is idle again. On a
// lightly loaded server, this doubles the context switches of a request. A small read or write on a non-blocking socket
// returns at once, so it does not need the monitor. The package uses ordinary system calls for large reads and writes,
// and for all reads and writes under the race detector.
//
// gateway/transport calls [Read] and [Writev] directly on the sockets of clients. [Wrap] adapts a net.Conn, so that TLS
// and gRPC also read and write through this package. All functions are safe for concurrent use.
package nonblock
