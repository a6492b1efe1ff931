// Command kine is k3s' storage shim, which keeps Kubernetes' objects in SQLite. It is
// kine as it is: this module only pins its version.
package main
