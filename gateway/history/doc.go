// Package history keeps the API that gateway/historyclient had under its former name.
//
// Deprecated: use [github.com/pebbledash/pebbledash/gateway/historyclient].
package history
