// Package netns runs the current program again in a network namespace of its own. A Kubernetes control
// plane can then use its fixed ports, and cannot be reached from outside. The package needs Linux.
package netns
