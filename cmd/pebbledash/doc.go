// Command pebbledash is a database that speaks the etcd v3 protocol. kube-apiserver uses it in place of
// etcd.
package main
