// Command etcdutl is upstream's tool for etcd's files. Upstream keeps the root
// command in its main package, which cannot be imported, so the root is put
// together here again: same name, flags and subcommands.
package main
