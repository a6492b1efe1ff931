// Package listing reads all keys under a prefix. It reads them in pages or as a stream, as kube-apiserver does.
// It decodes as little of each response as it can.
package listing
