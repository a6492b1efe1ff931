//go:build linux

// Package process runs Pebbledash or etcd as a child process, and measures the resources that the child uses. It needs
// Linux's /proc.
package process
