// Package decrypt reads the values that kube-apiserver has encrypted at rest, with kube-apiserver's own configuration
// and code. Only commands use it: members never have the keys.
//
// The methods of Keys may be called concurrently.
package decrypt
