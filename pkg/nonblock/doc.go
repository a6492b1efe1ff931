// Package nonblock reads and writes non-blocking sockets without telling Go's scheduler.
//
// An ordinary system call wakes the runtime's monitor thread, which then polls until the process is
// idle again. On a server with little load that doubles the context switches of a request. A short
// call on a non-blocking socket does not need the monitor, because it returns at once. Long calls
// and builds with the race detector use ordinary system calls.
//
// gateway/transport calls [Read] and [Writev] on the sockets of clients. [Wrap] is for
// connections below TLS and gRPC. Everything may be called concurrently.
package nonblock
