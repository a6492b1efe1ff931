// Command etcdctl is upstream's etcd client, unchanged.
package main
