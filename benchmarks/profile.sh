#!/usr/bin/env bash
#
# profile.sh makes cmd/pebbledash/cpu.pgo again, by which "make build" has the compiler optimise what
# is used most: the CPU profile of servers under the loads of a control plane. It takes some three minutes.
# All packages are compiled anew then, so a new profile is worth it only after large changes.

set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd -P)
root=$(dirname "$here")
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT

make -s -C "$root" build >&2
# The profile has the program's path.
cp "$root/bin/pebbledash" "$dir"
mkdir "$dir/profiles"
measure() { "$here/run.sh" "$@" -turns=1 -server="pebbledash=$dir/pebbledash" -profiles="$dir/profiles"; }
measure mix -nodes=10000 -share=2 -measure=40s
measure mix -members=3 -nodes=2000 -share=3 -measure=20s
measure capacity -measure=15s
go tool pprof -proto -output="$root/cmd/pebbledash/cpu.pgo" "$dir"/profiles/*.pprof
