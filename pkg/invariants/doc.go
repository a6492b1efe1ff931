// Package invariants controls whether costly assertions run in this build. Cheap assertions always
// run. Costly ones are guarded by the constant Enabled, so that a release build omits them:
//
//	if invariants.Enabled {
//		s.checkEveryIndexEntry()
//	}
//
// The build tag `invariants` enables them, and so does the race detector.
package invariants
