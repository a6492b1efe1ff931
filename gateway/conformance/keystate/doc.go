// Package keystate contains code that the tests in the packages crash and faults share: comparable forms of keys and
// events for their histories, and a [Verdict] that collects the violations that they find.
package keystate
