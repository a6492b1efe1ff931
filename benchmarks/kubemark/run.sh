#!/usr/bin/env bash
#
# run.sh [FLAG...] loads a Kubernetes control plane with hollow nodes on top of pebbledash
# and of etcd, in turn, and prints what clients saw beside what Kubernetes promises.
# README.md says what the tables mean. It needs root, for a network namespace.
#
#   benchmarks/kubemark/run.sh                        a load that fits the machine, both stores
#   benchmarks/kubemark/run.sh -nodes=5 -pods=20         a look
#   benchmarks/kubemark/run.sh -save                  keep text and page in benchmarks/results
#   benchmarks/kubemark/run.sh -members=3 -during=rolling-restart    an operation under load
#   benchmarks/kubemark/run.sh -help                  all flags
#
# It builds only the programs that the run needs and that no -bin=NAME=PATH names.

set -euo pipefail

# find_kubernetes sets kube_bin to a folder with a ready control plane, if there is one. It chooses the one version of
# Kubernetes that is built: the control plane's, but at most the last that has kubemark.
find_kubernetes() {
	local version name
	version=$(sed -n 's/^readonly hollow_version=//p' "$root/benchmarks/peers/build.sh")
	if kube_bin=$("$root/cmd/pebbledash/e2e/kube/programs.sh"); then
		for name in kube-{apiserver,controller-manager,scheduler}; do
			[[ -x $kube_bin/$name ]] || die "$kube_bin has no $name; set KUBE_BIN to kubernetes/server/bin of a release"
		done
		[[ $("$kube_bin/kube-apiserver" --version) =~ v1\.[0-9]+\.[0-9]+ ]] || die "$kube_bin/kube-apiserver tells no version"
		version=$(printf '%s\n' "$version" "${BASH_REMATCH[0]}" | sort -V | sed -n 1p)
	else
		echo "kubemark: building the control plane instead, which takes some 25 minutes of CPU the first time" >&2
	fi
	export PEBBLEDASH_KUBE_VERSION=${PEBBLEDASH_KUBE_VERSION:-$version}
}

die() {
	echo "kubemark: $*" >&2
	exit 1
}

main() {
	local here root commit arg name args=() names path kube_bin=
	here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd -P)
	root=$(cd "$here/../.." && pwd -P)
	for arg; do
		case $arg in
		-save | --save) args+=("-save=$root/benchmarks/results") ;;
		*) args+=("$arg") ;;
		esac
	done
	CGO_ENABLED=0 go build -C "$root/benchmarks" -trimpath -o "$root/bin/kubemark" ./kubemark
	[[ ! " $* " =~ \ --?h(elp)?\  ]] || exec "$root/bin/kubemark" -help
	# This also checks the flags, before the long builds.
	names=$("$root/bin/kubemark" -missing "${args[@]}")
	[[ $names != *kube-* && $names != *hollow-nodes* ]] || find_kubernetes
	for name in $names; do
		if [[ $name == pebbledash ]]; then
			make -s -C "$root" build >&2
			path=$root/bin/pebbledash
		elif [[ $name == kube-* && -n $kube_bin ]]; then
			path=$kube_bin/$name
		else
			path=$("$root/benchmarks/peers/build.sh" "$name")
		fi
		args=("-bin=$name=$path" "${args[@]}")
	done
	commit=$(git -C "$root" describe --always --dirty 2>/dev/null || echo unknown)
	exec "$root/bin/kubemark" "-commit=$commit" "-dir=$root/data/kubemark" "${args[@]}"
}

# In a function, so that bash has read the whole file before it builds.
main "$@"
