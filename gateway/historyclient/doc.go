// Package historyclient parses moments, and describes the versions that the History service sends: their
// changes, times and authors. The command "pebbledash history", the console and the operators' API use it.
//
// A [Describer] is for one goroutine. There is no other state.
package historyclient
