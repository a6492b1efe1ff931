// Package keystate holds code that the test packages "crash" and "faults" share. It provides comparable forms
// of keys and events, a [Model] of the store, and a [Verdict] that collects violations.
package keystate
