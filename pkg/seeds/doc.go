// Package seeds provides the seed of random tests.
//
// The seed is the same in every run, so that a failure points to a change and not to chance.
// PEBBLEDASH_SEED=new picks another seed in every run, to search for bugs. PEBBLEDASH_SEED=7
// replays the seed that a failed test has printed.
package seeds
