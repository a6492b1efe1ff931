// Package throttle limits a log message that any client can trigger to one line a second. Each line
// reports how many were suppressed.
package throttle
