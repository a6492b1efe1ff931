// Package kvreq builds requests of etcd's KV service for tests.
package kvreq
