// Package keystate has the comparable forms of keys and events with which the crash and faults tests
// record and check their histories. It has no state.
package keystate
