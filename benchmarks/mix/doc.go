// Package mix sends the requests that kube-apiserver sends for a cluster of a given size. It is
// like kubemark, but runs only the store. The request rates stay fixed even if the store falls
// behind.
//
//	rates.go   the rate of each kind of request
//	store.go   the stored objects
//	watch.go   the watches of kube-apiserver's caches
//	mix.go     the requests
package mix
