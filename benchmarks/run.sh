#!/usr/bin/env bash
#
# run.sh [MODE] [FLAG...] measures pebbledash and the real etcd beside each other,
# under the same load and with the same durability, and prints medians, spreads and
# ratios. README.md says what the modes and the columns are.
#
#   benchmarks/run.sh                       quick: under five minutes
#   benchmarks/run.sh pods -save            keep the results in benchmarks/results
#   benchmarks/run.sh quick -loads put1k -shapes 8/64 -turns 5
#   benchmarks/run.sh all                   the main runs of docs/performance.md; keeps the results
#   benchmarks/run.sh grid                  disks x values x loads, with a verdict; as root
#   benchmarks/run.sh wide                  every method, page and command; the worst ratio first
#   benchmarks/run.sh page                  plots of all saved results, benchmarks/results/index.html
#   benchmarks/run.sh -help                 all modes and flags
#
# It builds what it needs: bin/pebbledash, bin/benchmarks, and the peers, which
# benchmarks/peers/build.sh keeps. With -server of your own, only those servers
# are measured, such as two builds of pebbledash.

set -euo pipefail

main() {
	local here root commit mode=quick args=() arg etcd own=0
	here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd -P)
	root=$(dirname "$here")
	case ${1-} in
	'' | -*) ;;
	*) mode=$1 && shift ;;
	esac
	for arg; do
		case $arg in
		-save | --save) args+=("-save=$here/results") ;;
		-server | --server | -server=* | --server=* | -bin | --bin | -bin=* | --bin=*) own=1 && args+=("$arg") ;;
		*) args+=("$arg") ;;
		esac
	done

	commit=$(git -C "$root" describe --always --dirty 2>/dev/null || echo unknown)
	if [[ $mode == grid || $mode == wide ]]; then
		program
	fi
	CGO_ENABLED=0 go build -C "$here" -trimpath -o "$root/bin/benchmarks" .
	case $mode in
	all)
		all "${args[@]}"
		return
		;;
	apiserver) [[ ${args[*]} == *-kube-apiserver* ]] || args+=("-kube-apiserver=$("$here/peers/build.sh" kube-apiserver)") ;;
	page) exec "$root/bin/benchmarks" "$mode" "-results=$here/results" "${args[@]}" ;;
	esac
	if ((!own)); then
		make -s -C "$root" build >&2
		etcd=$("$here/peers/build.sh" etcd)
		args=("-server=pebbledash=$root/bin/pebbledash" "${args[@]}" "-server=etcd=$etcd")
		if [[ $mode == backup ]]; then
			"$here/peers/build.sh" etcd-all >/dev/null
		fi
	fi
	exec "$root/bin/benchmarks" "$mode" "-commit=$commit" "${args[@]}"
}

# program starts the mode's own program, and does not return. With -bin, only those stores are measured.
program() {
	CGO_ENABLED=0 go build -C "$here" -trimpath -o "$root/bin/$mode" "./$mode"
	[[ $mode != wide ]] || "$here/peers/build.sh" etcd-all >/dev/null
	if ((!own)); then
		make -s -C "$root" build >&2
		etcd=$("$here/peers/build.sh" etcd)
		args=("-bin=etcd=$etcd" "-bin=pebbledash=$root/bin/pebbledash" "${args[@]}")
	fi
	exec "$root/bin/$mode" "-commit=$commit" "${args[@]}"
}

# all runs the main benchmarks of docs/performance.md, and keeps their results. A failure does not stop the others.
all() {
	local run failed=()
	for run in quiet 'pods -members=3 -measure=40s' 'capacity -turns=3' failover; do
		# shellcheck disable=SC2086 # Words.
		"$here/run.sh" $run -save "$@" || failed+=("$run")
	done
	"$here/run.sh" page
	if ((${#failed[@]})); then
		printf 'failed: %s\n' "${failed[@]}" >&2
		return 1
	fi
}

# In a function, so that bash has read the whole file before it builds.
main "$@"
