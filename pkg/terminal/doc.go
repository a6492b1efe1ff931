// Package terminal escapes untrusted text, so that a terminal does not interpret control sequences in the text. Keys
// and values are untrusted, and so are errors that quote them.
package terminal
