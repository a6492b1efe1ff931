// Package throttle limits a log message to one line a second. It is for messages that any client can trigger. Each line
// reports how many lines were suppressed.
package throttle
