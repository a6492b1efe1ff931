// Package undo puts back the objects that people had declared in a Kubernetes cluster at an earlier
// moment. "pebbledash history apply" is its caller.
//
// A [Plan] is made and carried out in three stages:
//
//	Add      takes an object that the history shows as changed, and drops it if no declared field differs
//	Resolve  asks kube-apiserver about the remaining objects, and pairs claims with their volumes
//	Do       writes the objects
//
// rules.go decides about whole objects, owners.go and merge.go about single fields, and claims.go and
// volumes.go about the binding of PersistentVolumeClaims to PersistentVolumes.
//
// Invariants:
//
//  1. Nothing is deleted.
//  2. An object is written only if it has not changed since the plan showed it. Its status may differ.
//  3. An object that cannot be decoded without loss is not written.
//  4. A volume that had a claim is never open to a claim of another name, even if Do is interrupted.
//  5. An object that has not changed costs no request to kube-apiserver.
//
// A Plan may be used by one goroutine at a time.
package undo
