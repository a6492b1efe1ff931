apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 10.41.0.1}
nodeRegistration: {taints: [], ignorePreflightErrors: [SystemVerification]}
# kube-proxy's pod is privileged, and would size conntrack for the whole machine.
skipPhases: [addon/coredns, addon/kube-proxy]
patches: {directory: /etc/kubernetes/patches}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
oomScoreAdj: 0
clusterDNS: [10.41.0.1]
# On a full disk the kubelet deletes images, which nobody can pull again.
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 0%, imagefs.available: 0%}
---
# The tests append to this document.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
controlPlaneEndpoint: 10.41.0.1:6443
encryptionAlgorithm: ECDSA-P256
controllerManager: &patient
  extraArgs: [{name: leader-elect-lease-duration, value: 60s}, {name: leader-elect-renew-deadline, value: 50s}]
scheduler: *patient
