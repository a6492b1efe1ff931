#!/usr/bin/env bash
#
# install.sh installs the missing dependencies of the tests in this folder: Chromium, and axe-core,
# which checks a page's accessibility. Chromium needs root on Debian or Ubuntu. axe-core needs Node.js 26.

set -euo pipefail
readonly axe=4.14.2

install() {
	apt-get update -q
	DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends "$@"
}

type chromium >/dev/null 2>&1 || install chromium

cache=${PEBBLEDASH_CACHE:-$HOME/.cache/pebbledash}
[[ -f $cache/axe-core-$axe.js ]] && exit
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
npm pack --silent --pack-destination "$dir" "axe-core@$axe" >/dev/null
tar -xzf "$dir/axe-core-$axe.tgz" -C "$dir" package/axe.min.js
mkdir -p "$cache"
mv "$dir/package/axe.min.js" "$cache/axe-core-$axe.js"
