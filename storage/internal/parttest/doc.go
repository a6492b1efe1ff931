// Package parttest opens a member's data in memory, for the tests of the parts that are built on it. No raft group runs:
// a test applies the entries itself. Nothing may be called concurrently.
package parttest
