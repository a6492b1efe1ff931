// Package peerapi has the methods and errors of the calls between members, and the messages with which members find their
// cluster, compare their data, and have themselves replaced. Both a running and a starting member use them.
//
// # Invariants
//
//  1. The methods' numbers and the messages' JSON are part of the protocol between members. Fields are only added, and
//     the previous release ignores them.
//
// A Client may be used concurrently.
package peerapi
