// Package terminal escapes untrusted text, so that a terminal does not interpret its control
// sequences. Keys, values, and errors that quote them are untrusted.
package terminal
