// Package fill loads millions of keys into a store, many puts to a transaction. It prepares a
// benchmark, and does not measure single requests.
package fill
