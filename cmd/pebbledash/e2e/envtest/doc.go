// Package envtest runs controller-runtime's envtest with Pebbledash as its etcd. It has only tests: run "make envtest".
package envtest
