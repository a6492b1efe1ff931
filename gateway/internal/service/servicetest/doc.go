// Package servicetest builds a [service.Base] over tables in memory, for the tests of the services. It also opens a
// real member for them.
//
// All methods may be called concurrently.
package servicetest
