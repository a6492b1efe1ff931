// Package objects reads the objects that kube-apiserver stores. It decodes them, compares two versions,
// finds the field manager of a change, and makes the manifest that restores an object.
//
// All functions may be called concurrently.
//
// # Files
//
//	decode.go         decoding of stored values: protobuf, CBOR and JSON; detection of encrypted values
//	decompress.go     removal of kube-apiserver's compression
//	decode_limits.go  limits on the time and memory of decoding
//	decode_cost.go    estimates of the memory of decoding, and the tighter limit of a member
//	decode_loss.go    detection of fields that decoding drops
//	protobuf.go       field numbers, and lookup of fields in encoded messages and in Go types
//	metadata.go       fast decoding of metadata alone
//	names.go          kubectl's names and the scopes of built-in resources
//	crd.go            names of custom resources, and conversion of v1beta1 definitions
//	changes.go        the changed fields between two versions
//	diff.go           unified diffs of two versions, as YAML
//	secret.go         redaction of the data in Secrets
//	fieldmanager.go   the field managers that made a change, and those of people; detection of changes that mark an object for deletion
//	lastmanager.go    fast lookup of an object's newest field manager
//	manifest.go       manifests for kubectl apply, with special rules for Jobs and Pods; their order; objects that need none
//
// Two related tasks are done elsewhere: cmd/pebbledash/internal/undo chooses the fields to restore, and storage/route maps
// resources to their keys.
package objects
