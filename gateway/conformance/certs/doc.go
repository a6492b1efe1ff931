// Package certs writes certificates for tests into a folder: an authority, and certificates that it
// has signed.
//
// [Kubernetes] adds the tokens and kubeconfigs of a control plane.
package certs
