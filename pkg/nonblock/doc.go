// Package nonblock reads and writes non-blocking sockets with raw system calls, which bypass the Go runtime.
//
// An ordinary system call wakes the runtime's monitor thread, which watches for calls that block. On a lightly loaded
// server, this doubles the context switches of a request. A small read or write on a non-blocking socket returns at
// once, so it needs no monitoring. The package falls back to ordinary system calls for large transfers, and under the
// race detector.
//
// gateway/internal/transport calls [Read] and [Writev] directly. TLS and gRPC use the package through [Wrap]. All functions are
// safe for concurrent use.
package nonblock
