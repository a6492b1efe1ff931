//go:build linux

// Package about describes the machine, the programs and the command of a measurement. These are the
// rows above the tables of results.
package about
