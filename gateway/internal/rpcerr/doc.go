// Package rpcerr translates the errors of the storage packages into etcd's gRPC errors, for the gateway and its
// services.
//
// # Invariants
//
//  1. Each exported storage error that a request can return has a translation.
package rpcerr
