// Package nodes runs the commands that the manual has for kubeadm and the chart on Kubernetes nodes with a real kubelet and
// containerd, and with the images of "make dist". It has only tests. Run them with "make test-nodes".
//
// testdata/nodes.sh makes the nodes from namespaces. They have no route out, and vanish with the test's process, even if
// that is killed. There is no kube-proxy, so only headless Services work.
//
// With PEBBLEDASH_NODES_KEEP=1, a failed test waits to be killed, and prints the command that enters its nodes.
package nodes
