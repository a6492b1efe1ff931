// Package objects reads the objects that kube-apiserver stores: what they were, what has changed
// between two versions and by whom, and the manifest that brings one back.
//
// It has no state, and all functions may be called concurrently.
package objects
