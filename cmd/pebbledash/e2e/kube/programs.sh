#!/usr/bin/env bash
#
# programs.sh prints a folder with a Kubernetes control plane, kubeadm, kubelet, kubectl and helm. It installs
# conda-forge's with micromamba. Set KUBE_BIN to use a folder of your own.

set -euo pipefail

dir=${PEBBLEDASH_CACHE:-$HOME/.cache/pebbledash}/tools/kubernetes-1.34.3
if [[ -z ${KUBE_BIN:-} && ! -x $dir/bin/kubeadm ]]; then
	type micromamba >/dev/null 2>&1 || {
		echo "programs.sh: install micromamba, or set KUBE_BIN" >&2
		exit 1
	}
	micromamba create -q -y -p "$dir" -c conda-forge kubernetes-{server,client}=1.34.3 kubernetes-helm=4 >&2
fi
echo "${KUBE_BIN:-$dir/bin}"
