// Package telemetry provides the log and the process metrics of the two long-running commands: the server and "backup
// follow".
//
// A log goes to files, to the standard streams or to systemd's journal, as JSON or as text. A blocked output delays the
// callers only briefly. Later lines wait in a bounded queue, or are dropped and counted. A Log may be used concurrently.
package telemetry
