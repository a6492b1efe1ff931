// Package historyclient makes what the History service tells readable: moments, as people write them,
// and what a version of an object has changed, when and by whom. The command "pebbledash history",
// the console and the operators' API use it.
//
// A [Past] is for one goroutine. There is no other state.
package historyclient
