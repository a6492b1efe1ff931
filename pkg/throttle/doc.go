// Package throttle limits log messages that any client can cause to one line a second. The line
// counts the messages that were left out.
package throttle
