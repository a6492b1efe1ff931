#!/usr/bin/env bash
#
# install.sh installs what the nodes need, with apt and micromamba. It prints the folder of kubeadm, kubelet, kubectl,
# the control plane and helm. Set KUBE_BIN to use a folder of your own.

set -euo pipefail

die() {
	echo "install.sh: $*" >&2
	exit 1
}

((EUID == 0)) || die "only root can make nodes"
[[ -d /sys/fs/cgroup/memory ]] || die "the nodes need cgroup v1: boot with systemd.unified_cgroup_hierarchy=0"
if ! type containerd runc iptables ip dnsmasq jq openssl pgrep curl /usr/lib/cni/ptp >/dev/null 2>&1; then
	apt-get update -q
	DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends \
		containerd runc containernetworking-plugins iptables iproute2 dnsmasq-base jq openssl procps curl
fi >&2
"$(dirname "${BASH_SOURCE[0]}")/../kube/programs.sh"
