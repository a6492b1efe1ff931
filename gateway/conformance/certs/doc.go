// Package certs writes certificates for tests into a folder: an authority, and certificates that it
// has signed.
package certs
