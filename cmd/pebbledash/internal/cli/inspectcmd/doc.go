// Package inspectcmd has the commands that work on a stopped member's data directory: "dump", "groups", "verify" and
// "salvage". Package cli adds them to the root command. storage/inspect does the work.
package inspectcmd
