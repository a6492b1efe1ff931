#!/usr/bin/env bash
#
# install.sh installs the libraries of the clients in this folder: JavaScript's with npm, into this
# folder, and Python's as a Debian package. It needs Node.js 26, and root if the package is missing.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
npm ci --engine-strict --ignore-scripts --no-audit --no-fund
/usr/bin/python3 -c 'import etcd3' 2>/dev/null || apt-get install -y --no-install-recommends python3-etcd3
