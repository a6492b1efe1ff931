// Command etcdutl is upstream's tool for etcd's files. Upstream defines the root command in its main package, which
// cannot be imported. This package therefore rebuilds the root command with the same name, flags and subcommands.
package main
