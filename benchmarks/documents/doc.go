// Package documents generates values that resemble Kubernetes objects. Field names, images and
// managed fields repeat; names, UIDs and times do not. So the values compress as a real cluster's
// do. The same arguments always give the same bytes.
package documents
