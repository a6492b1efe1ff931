// Package objects reads the objects that kube-apiserver stores. It decodes them, compares two versions,
// finds the field manager of a change, and makes the manifest that restores an object.
//
// It has no state, and all functions may be called concurrently.
package objects
