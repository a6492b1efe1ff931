//go:build linux

// Package about describes the machine, the programs and the command of a measurement. The description is printed above
// the results.
package about
