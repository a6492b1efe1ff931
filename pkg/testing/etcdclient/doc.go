// Package etcdclient lets tests connect to members through etcd's Go client. It is separate from
// pkg/testing/server, so that the module cmd/pebbledash/e2e/console can import that package without depending
// on etcd's client.
//
// An [Admin] finds the leader and changes the membership. Everything may be called concurrently.
package etcdclient
