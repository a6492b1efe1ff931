// Package netns runs a copy of the current program in a new network namespace. A Kubernetes control plane can then use
// its fixed ports, and cannot be reached from outside. The package needs Linux.
package netns
