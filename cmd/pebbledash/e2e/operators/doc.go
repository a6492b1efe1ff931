// Package operators tests the operators' API with kubectl and over HTTP. The tests that need
// kubectl are skipped without it.
package operators
