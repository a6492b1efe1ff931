// Package undo restores the objects of a Kubernetes cluster to their state at an earlier moment, the target time. By
// default it restores only "declared" objects and fields: those written by people or their tools, not by controllers.
// The command "pebbledash history apply" uses it.
//
// A [Plan] is made and carried out in three stages:
//
//	Add      takes one changed object from the history, and drafts a step: create, update or skip the object
//	Resolve  checks the steps against the live cluster, and pairs PersistentVolumeClaims with their volumes
//	Do       repeats the checks that protect the data on volumes, and writes the objects
//
// # Files
//
//	plan.go           the plan, and Add's choice of an action
//	step.go           the step and action for one object
//	rules.go          rules for skipped objects, and warnings about risky changes
//	fieldmanagers.go  the owners of fields (people's tools or controllers), and changes of ownership
//	prepare.go        the desired manifest for an update or a creation, and the reason for that step
//	merge.go          the field-by-field merge of old and current versions
//	manifest.go       the fields that a manifest keeps, its overlay on a live object, and access to fields
//	resolve.go        Resolve: live objects, dry runs, Helm's records, dependencies on namespaces and CRDs
//	autoscalers.go    the search for workloads that an autoscaler controls
//	settings.go       workloads that need a deleted Secret or ConfigMap
//	claims.go         PersistentVolumeClaims: their workloads, their updates, and guards for terminating claims
//	owned_claims.go   custom resources whose deleted claims are not selected
//	volumes.go        PersistentVolumes: their history, and their binding to a recreated or surviving claim
//	do.go             Do: the last checks, writes, retries, and restoration of field managers
//	apiserver.go      clients for kube-apiserver, parallel calls, waits for deletions
//
// Package gateway/objects turns a stored object into a manifest. This package decides which fields to restore.
//
// # Invariants
//
//  1. Nothing is deleted.
//  2. An object is written only if it has not changed since the plan was made. Changes to its status are ignored.
//  3. An object is written only if it can be decoded without losing fields.
//  4. The data on a PersistentVolume never goes to a claim with a different name, even if Do is interrupted.
//  5. An object that has not changed since the target time costs no request to kube-apiserver.
//
// A Plan may be used by one goroutine at a time.
package undo
