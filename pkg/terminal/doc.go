// Package terminal escapes untrusted text, so that a terminal shows it and does not obey it. Keys,
// values, and errors that quote them are untrusted.
package terminal
