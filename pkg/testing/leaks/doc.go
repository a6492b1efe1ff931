// Package leaks fails a test program that leaves goroutines behind which can never run again.
//
// Go's garbage collector proves such leaks, so a slow machine causes no false alarm. It does not find a goroutine that waits
// for a timer or a socket.
package leaks
