// Package keystate is shared by the test packages crash and faults. It provides comparable forms of keys and events,
// and a [Verdict] that collects violations.
package keystate
