// Package requests builds the transactions that kube-apiserver sends to create, update and delete
// an object. kube-apiserver sends no plain puts or deletes.
package requests
