// Command etcd is upstream's etcd server, unchanged.
package main
