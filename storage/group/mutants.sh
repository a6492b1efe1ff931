#!/usr/bin/env bash
#
# mutants.sh [CLUSTERS] plants each bug of testdata/mutants in a copy of the tree,
# and runs the simulation there, which must find it. It prints for each how many
# simulated clusters that took, and fails if one is not found in CLUSTERS (200).
#
# The first line of a patch may name a test: "Found by: PACKAGE TEST" runs this test in
# place of the simulation, "Also found by: PACKAGE TEST" runs both.

set -euo pipefail

main() {
	local here root clusters=${1:-200} patch name by failed=0
	here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd -P)
	root=$(cd "$here/../.." && pwd -P)
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	printf '%-28s %-10s %s\n' mutant clusters found
	for patch in "$here"/testdata/mutants/*.patch; do
		name=$(basename "$patch" .patch)
		rm -rf "$work/tree" && mkdir -p "$work/tree"
		cp -r "$root/go.mod" "$root/go.sum" "$root/storage" "$root/pkg" "$work/tree"
		patch -s -p1 -d "$work/tree" <"$patch"
		by=$(head -1 "$patch")
		if [[ $by != 'Found by: '* ]]; then
			simulate "$name" "$clusters" || failed=1
		fi
		if [[ $by == *'ound by: '* ]]; then
			# shellcheck disable=SC2086 # a package and a test
			run_test "$name" ${by#*: } || failed=1
		fi
	done
	return "$failed"
}

# run_in_tree runs a test of the mutant.
run_in_tree() { (cd "$work/tree" && go test -vet=off -timeout 30m "$@" 2>&1); }

simulate() {
	local name=$1 clusters=$2 out
	if out=$(run_in_tree ./storage/group -run 'TestSimulation$' -clusters "$clusters"); then
		report "$name" "$clusters" 'NOT FOUND'
		return 1
	fi
	if ! grep -q 'steps after its begin' <<<"$out"; then
		report "$name" - 'does not build:'
		head -20 <<<"$out"
		return 1
	fi
	report "$name" "$(grep -ao 'TestSimulation -seed [0-9]*' <<<"$out" | head -1 | tr -dc 0-9)" \
		"$(grep -a -A1 'steps after its begin' <<<"$out" | sed -n 2p | sed 's/^ *//' | cut -c1-90)"
}

run_test() {
	local name=$1 package=$2 test=$3 out
	if out=$(run_in_tree "$package" -run "^$test\$"); then
		report "$name" - "NOT FOUND by $test"
		return 1
	fi
	if ! grep -q -e "--- FAIL: $test" <<<"$out"; then
		report "$name" - 'does not build:'
		head -20 <<<"$out"
		return 1
	fi
	report "$name" - "$test"
}

report() { printf '%-28s %-10s %s\n' "$@"; }

main "$@"
