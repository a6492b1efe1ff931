// Package etcdclient lets tests connect to members through etcd's Go client. It is separate from
// gateway/conformance/server, so that the module gateway/conformance/console can import that package without depending
// on etcd's client.
//
// New may be called concurrently.
package etcdclient
