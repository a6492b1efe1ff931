// Package mix sends the requests that the kube-apiservers of a large cluster send. It is like kubemark, but runs only
// the store. The request rates stay fixed even if the store falls behind.
//
//	workload.go   the objects and rates of a cluster
//	cluster.go    the stored objects, and the filling of the store
//	mix.go        the steps of a run: connect, watch, send on schedule, record
//	requests.go   the requests of each kind
//	apiserver.go  the connections, first lists and watches of one kube-apiserver
//	report.go     the results of a run
package mix
