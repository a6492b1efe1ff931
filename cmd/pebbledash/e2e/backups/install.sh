#!/usr/bin/env bash
#
# install.sh provides SeaweedFS, the S3 server of the tests. If PATH has no weed, it installs
# conda-forge's into the cache with micromamba.

set -euo pipefail

dir=${PEBBLEDASH_CACHE:-$HOME/.cache/pebbledash}/tools/seaweedfs-4
if command -v weed || command -v "$dir/bin/weed"; then
	exit
fi
type micromamba >/dev/null 2>&1 || {
	echo "install.sh: install SeaweedFS (weed), or micromamba" >&2
	exit 1
}
micromamba create -q -y -p "$dir" -c conda-forge 'seaweedfs=4'
