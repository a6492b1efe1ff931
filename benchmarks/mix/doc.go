// Package mix sends the requests that kube-apiserver sends for a cluster of a given size. It keeps
// their rates whether or not the store keeps up: a kubemark for the store alone.
//
//	rates.go   the rate of each kind of request
//	store.go   the stored objects
//	watch.go   the watches of kube-apiserver's caches
//	mix.go     the requests
package mix
