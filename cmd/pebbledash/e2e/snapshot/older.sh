#!/usr/bin/env bash
#
# older.sh [FLAG of go test...] runs the tests of migrations, mirrors, snapshots and conversions against etcd 3.5 and 3.6.
# It builds each version once, in about three minutes, and keeps it in the cache.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

# etcd 3.5.16 notes some changes of members only in its v2 store, which matters only to conversions.
for version in v3.5.16 v3.5.37 v3.6.18; do
	dir=${PEBBLEDASH_CACHE:-$HOME/.cache/pebbledash}/etcd-$version
	if [[ ! -x $dir/etcdutl ]]; then
		mkdir -p "$dir"
		printf 'module older\n' >"$dir/go.mod"
		go get -C "$dir" go.etcd.io/etcd/{server,etcdutl}/v3@$version
		go build -C "$dir" -mod=mod -o etcd go.etcd.io/etcd/server/v3
		go build -C "$dir" -mod=mod -o etcdutl go.etcd.io/etcd/etcdutl/v3
	fi
	echo "etcd $version"
	[[ $version == v3.5.16 ]] ||
		PEBBLEDASH_OLDER_ETCD=$dir go test -vet=off -count=1 -timeout=15m -run 'TestMigrat|TestFinish|TestRoundTrip|TestEtcdRefuses' "$@"
	[[ $version == v3.5.16 ]] || PEBBLEDASH_OLDER_ETCD=$dir go test -vet=off -count=1 -timeout=30m -run TestSequences ../mirror "$@"
	PEBBLEDASH_ETCD=$dir/etcd go test -vet=off -count=1 -timeout=15m ../convert ../../../../storage/convert "$@"
done
