// Package seeds provides the seed for randomized tests.
//
// By default the seed is the same in every run, so a new failure comes from a code change, not from an unlucky seed.
// PEBBLEDASH_SEED=new picks another seed in every run, to search for bugs. PEBBLEDASH_SEED=7
// replays the seed that a failed test has printed.
package seeds
