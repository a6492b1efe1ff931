// Package production tests running members in the setups of production clusters: another prefix than /registry, many
// control planes in one store, and purges of Secrets. The package has only tests. They need no Kubernetes; see
// cmd/pebbledash/e2e/kube for those that do.
package production
