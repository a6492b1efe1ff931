#!/usr/bin/env bash
#
# kube138.sh [FLAG of go test...] runs the storage suites of Kubernetes 1.38 against bin/pebbledash.
#
# k8s.io/apiserver 1.38 needs a newer Go than this project, so go.mod stays at 1.37. The script
# upgrades a copy of go.mod, and compiles kubestorage with testdata/version138_test.go in place of version_test.go.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/kubestorage"

readonly version=v0.38.0
GOTOOLCHAIN=$(sed -n 's/^readonly kube_toolchain=//p' ../../../../benchmarks/peers/build.sh)
export GOTOOLCHAIN

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cp ../../../../go.mod ../../../../go.sum "$dir"
printf '{"Replace": {"version_test.go": "testdata/version138_test.go"}}\n' >"$dir/overlay.json"
export GOFLAGS="${GOFLAGS-} -modfile=$dir/go.mod -mod=mod"
go get k8s.io/{api,apimachinery,apiserver,client-go,component-base}@$version
go test -overlay="$dir/overlay.json" -vet=off -count=1 -timeout=20m "$@"
