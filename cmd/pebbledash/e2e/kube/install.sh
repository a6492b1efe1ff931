#!/usr/bin/env bash
#
# install.sh prints the folder of Helm, which TestAccidents and the tests of the chart need. If PATH
# has no helm, it installs conda-forge's with micromamba.

set -euo pipefail

if helm=$(command -v helm); then
	dirname "$helm"
	exit
fi
dir=${PEBBLEDASH_CACHE:-$HOME/.cache/pebbledash}/tools/helm-4
if [[ ! -x $dir/bin/helm ]]; then
	type micromamba >/dev/null 2>&1 || {
		echo "install.sh: install helm, or micromamba" >&2
		exit 1
	}
	micromamba create -q -y -p "$dir" -c conda-forge 'kubernetes-helm=4' >&2
fi
echo "$dir/bin"
