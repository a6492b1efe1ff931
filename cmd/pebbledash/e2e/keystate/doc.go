// Package keystate holds code shared by the "crash" and "faults" test packages. It provides comparable forms
// of keys and events, a [Model] of the store, and a [Verdict] that collects violations.
//
// Each of the two packages defines and evaluates its own requests. "crash" sends only writes, with at most one
// condition each. "faults" also sends reads and full transactions.
package keystate
