// Package keystate has the parts that the crash and faults tests share: comparable forms of keys and events
// for their histories, and a [Verdict] for the violations that they find.
package keystate
