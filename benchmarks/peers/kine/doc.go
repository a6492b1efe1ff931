// Command kine is k3s' storage shim, which keeps Kubernetes' objects in SQLite. This module only pins its version.
package main
