// Package identity names members and clusters: their IDs and URLs, the data that a cluster began with, and what a
// member's flags claim. It reads no file, and calls no member.
//
// # Invariants
//
//  1. The same flags give the same IDs as in etcd.
//  2. Another --initial-cluster-token means another cluster.
//
// Its types are plain values.
package identity
