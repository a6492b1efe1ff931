// Package kubeadm tests that a member can replace etcd in kubeadm's static pod. The tests read the pod's arguments and
// probes from kubeadm's source. The package has only tests.
package kubeadm
