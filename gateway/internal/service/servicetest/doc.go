// Package servicetest builds a [service.Base] over tables in memory, for the tests of the services.
//
// All methods may be called concurrently.
package servicetest
