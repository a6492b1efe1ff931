// Package rpcerr translates the errors of the storage packages into etcd's gRPC errors, for the gateway and its
// services.
//
// # Invariants
//
//  1. Each exported storage error that a request can return has a translation.
//  2. An error that leaves the outcome of a write open becomes one that leaves it open in etcd.
package rpcerr
