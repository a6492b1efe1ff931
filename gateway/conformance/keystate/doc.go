// Package keystate holds code shared by the "crash" and "faults" test packages. It provides comparable forms
// of keys and events, a [Model] of the store, and a [Verdict] that collects violations.
//
// Each of the two packages has its own requests and evaluates them itself. "crash" has only writes with at most one
// guard, whose steps do not see each other; "faults" also has reads, else branches and steps that do, and interns its
// items to save memory.
package keystate
