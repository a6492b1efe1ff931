// Package kubestorage holds only tests. They run Kubernetes' storage suites (k8s.io/apiserver's RunTest...) against a
// server process.
//
//	etcd3_test.go   the suites over Kubernetes' etcd3 store
//	cacher_test.go  the same suites over kube-apiserver's watch cache
//	suites_test.go  checks that every suite is run or listed as skipped
//
// Both layers import client-go's informers, which take long to compile. So "make test" leaves this package out.
package kubestorage
