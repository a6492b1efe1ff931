// Package listing reads all keys under a prefix. It can read them in one response, in pages as kube-apiserver does, or
// as a stream. It decodes as little of each response as it can.
package listing
