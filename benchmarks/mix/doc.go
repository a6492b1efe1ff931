// Package mix sends the requests that kube-apiserver sends for a cluster of a given size. It is
// like kubemark, but runs only the store. The request rates stay fixed even if the store falls
// behind.
//
//	mix.go       the steps of a run: connect, watch, send on schedule, record
//	rates.go     the kinds of request, and the rate of each
//	requests.go  sends one request of each kind, and compacts
//	store.go     the resources and their stored objects
//	watch.go     the watches of kube-apiserver's caches
//	report.go    the results of a run
package mix
