// Package historyclient describes the versions that the History service sends: their changes, times and authors. It
// also parses moments, such as "10 minutes ago" or a revision. The commands "pebbledash history" and "pebbledash
// backup restore", the console and the operators' API use this package.
//
// A [Describer] is not safe for concurrent use. The package has no other state.
package historyclient
