//go:build linux

// Package slowsync makes a disk whose syncs take a fixed time, while its bandwidth stays large. It needs root and FUSE,
// but neither the device mapper nor a library.
//
// [Mount] shows an image file at another path, through FUSE. A loop device on that path turns each flush into an fsync,
// which [Serve] delays. Writes wait during a flush, as on a disk that cannot queue flushes.
//
// Serve must run in a process of its own. A process that served its own file system could deadlock, and could then not
// be killed.
package slowsync
