// Command pebbledash is a storage gateway that speaks the etcd v3 protocol. kube-apiserver uses it in place of
// etcd.
package main
