// Package listing lists a prefix in three ways: in one response, in pages as kube-apiserver does,
// and as a stream. It decodes as little of each response as it can.
package listing
