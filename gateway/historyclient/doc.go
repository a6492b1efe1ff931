// Package historyclient helps clients of the History service. It summarizes each version of a key: what changed, when,
// and by whom. It also parses moments, such as "10 minutes ago" or a revision.
//
// A [Describer] is not safe for concurrent use. The package has no other state.
package historyclient
