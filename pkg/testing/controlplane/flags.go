package controlplane

import (
	"fmt"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
)

// ControllerManagerFlags returns the flags with which kube-controller-manager runs in a test.
func ControllerManagerFlags(creds *certs.Kubernetes, kubeconfig string) []string {
	return []string{
		"--kubeconfig=" + kubeconfig, "--bind-address=127.0.0.1", "--use-service-account-credentials",
		"--service-account-private-key-file=" + creds.Path("service-account.key"), "--root-ca-file=" + creds.Path("ca.crt"),
		"--kube-api-qps=200", "--kube-api-burst=400",
	}
}

// SchedulerFlags returns the flags with which kube-scheduler runs in a test.
func SchedulerFlags(kubeconfig string) []string {
	return []string{"--kubeconfig=" + kubeconfig, "--bind-address=127.0.0.1"}
}

// HollowNodeFlags returns the flags with which kubemark runs one node. Call [TidyHollowNodes] when it has ended.
func HollowNodeFlags(name, kubeconfig string, port int) []string {
	return []string{
		"--morph=kubelet", "--name=" + name, "--kubeconfig=" + kubeconfig, "--use-host-image-service=false",
		"--kubelet-read-only-port=0", fmt.Sprint("--kubelet-port=", port),
	}
}
