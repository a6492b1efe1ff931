// Package request checks the form and size of etcd's requests for the gateway, translates them into the store's
// operations, and builds responses from the results.
//
// # Invariants
//
//  1. A request is checked before it is translated.
//
// The package has no state.
package request
