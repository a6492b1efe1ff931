// Command pebbledash is a storage gateway that speaks the etcd v3 protocol.
// kube-apiserver takes it for an etcd.
package main
