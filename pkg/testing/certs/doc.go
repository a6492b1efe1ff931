// Package certs creates a certificate authority for tests, and issues certificates. It writes them into a folder.
//
// [Kubernetes] adds the tokens and kubeconfigs of a control plane.
package certs
