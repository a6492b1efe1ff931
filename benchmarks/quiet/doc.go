// Package quiet sends single requests as the kube-apiservers of a small cluster do. Each member has one connection for each
// resource, and on it one watcher that asks for previous values.
package quiet
