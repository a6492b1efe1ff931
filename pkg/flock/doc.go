// Package flock locks files and directories against other processes, with flock(2). A lock ends with its process.
//
// Some network file systems cannot lock a directory. [Open] succeeds there, and the caller decides whether to go on
// without the lock ([Lock.Err]).
//
// Open may be called concurrently. Two Locks of one process exclude each other as those of two processes do.
package flock
