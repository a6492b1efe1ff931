// Package invariants controls whether costly assertions run in this build. Cheap assertions always
// run. Costly ones check Enabled, a constant, so that a release build does not contain them:
//
//	if invariants.Enabled {
//		s.checkEveryIndexEntry()
//	}
//
// The build tag `invariants` enables them, and so does the race detector.
package invariants
