// Package fill loads millions of keys into a store, with many puts in each transaction. It prepares a benchmark, and
// does not measure single requests.
package fill
