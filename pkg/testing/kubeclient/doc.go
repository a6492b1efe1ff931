// Package kubeclient calls kube-apiserver without a client library, so that each request is sent exactly as written
// and error responses are never retried. The tests in cmd/pebbledash/e2e/kube and benchmarks/kubemark use it.
//
// A Client may be used concurrently.
package kubeclient
