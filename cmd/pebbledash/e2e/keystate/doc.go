// Package keystate provides comparable forms of keys and events, a [Model] of the store, and a [Verdict] that collects
// violations. The checker of histories, cmd/pebbledash/e2e/internal/checker, is built on them.
package keystate
