// Package loopdisk mounts an ext4 file system that lives in a file. It is a block device of its own, so tests and
// benchmarks can fill it or slow it down. A [Throttle] limits its writes. The package needs Linux and root.
package loopdisk
