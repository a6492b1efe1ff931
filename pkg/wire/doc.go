// Package wire reads the bytes, varints and byte strings of our binary formats: log entries, rows, and messages between
// members. It does not trust its input, and allocates nothing.
//
// A Reader is not safe for concurrent use.
package wire
