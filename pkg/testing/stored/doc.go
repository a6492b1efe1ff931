// Package stored gives tests objects in kube-apiserver's storage format.
package stored
