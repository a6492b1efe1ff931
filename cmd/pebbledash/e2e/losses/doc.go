// Package losses checks that clients notice every loss of writes. A store is restored, promoted, salvaged and forced to go on
// alone, in any order, while a watcher and a compare-and-swap outlive it. The package has only tests.
package losses
