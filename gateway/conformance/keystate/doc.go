// Package keystate holds code shared by the "crash" and "faults" test packages. It provides comparable forms
// of keys and events, a [Model] of the store, and a [Verdict] that collects violations.
package keystate
