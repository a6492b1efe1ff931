// Package documents generates values that resemble Kubernetes objects. The same arguments always give the same bytes.
//
// The values compress like real objects: field names, images and managed fields repeat, while names, UIDs and times
// vary.
package documents
