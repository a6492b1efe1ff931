// Package kubeadm starts a member with the arguments that kubeadm writes into etcd's static pod,
// and runs the pod's probes against it. It reads the arguments from kubeadm's source. It has only
// tests.
package kubeadm
