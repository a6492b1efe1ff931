// Package etcdclient connects tests to members with etcd's Go client. It is not part of the package server, because
// the module gateway/conformance/console imports server and does not depend on etcd's client.
//
// New may be called concurrently.
package etcdclient
