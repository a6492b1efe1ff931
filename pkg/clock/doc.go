// Package clock provides the time. Code that depends on time takes a [Clock]. A test can then advance that clock by
// hand instead of sleeping.
//
// All types here are safe for concurrent use.
package clock
