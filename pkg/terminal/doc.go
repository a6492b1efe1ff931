// Package terminal escapes untrusted text, so that a terminal does not interpret its control sequences. Keys and values
// are untrusted, and so are errors that quote them.
package terminal
