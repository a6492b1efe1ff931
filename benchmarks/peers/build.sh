#!/usr/bin/env bash
#
# build.sh NAME... builds the peers: the real etcd and Kubernetes binaries
# that tests and benchmarks run beside or on top of pebbledash.
#
#   names   etcd etcdctl etcdutl
#           kube-apiserver kube-controller-manager kube-scheduler kubemark
#           hollow-nodes, many of kubemark's nodes in one process (kube/hollow-nodes)
#           kwok, by "make build-kwok", which supplies the flags of "make run"
#           pebbledash-last, this project's last release, out of git; pebbledash-at-COMMIT, any commit
#   groups  etcd-all kube-all
#
# It prints the absolute path of every binary asked for on stdout, one a line,
# in the order asked; progress goes to stderr. Binaries are kept by version in
#
#   ${PEBBLEDASH_CACHE:-$HOME/.cache/pebbledash}/bin/<name>-<version>
#
# outside the checkout. One that is there already costs nothing; kube-apiserver
# takes some 15 CPU minutes the first time. To build one again, delete its file.
#
# PEBBLEDASH_KUBE_VERSION=v1.X.Y builds Kubernetes' programs at that version.
#
# Concurrent callers are safe: a family (etcd, kube) is built under one lock,
# and a binary appears under its name only whole, and only after it has told
# its version.

set -euo pipefail

# The version of etcd is pinned in etcd/go.mod.
readonly kube_version=v1.38.0
# kubemark has left Kubernetes in 1.38, so hollow nodes are of the last version that has it.
readonly hollow_version=v1.37.3
readonly kwok_version=v0.8.0
# releases.txt has the commits of all releases, the oldest first.
last_release=$(tail -n 1 "$(dirname "${BASH_SOURCE[0]}")/releases.txt")
readonly last_release

readonly etcd_names=(etcd etcdctl etcdutl)
readonly kube_names=(kube-apiserver kube-controller-manager kube-scheduler kubemark hollow-nodes)

say() { printf 'peers: %s\n' "$*" >&2; }

die() {
	say "error: $*"
	exit 1
}

usage() {
	cat >&2 <<-EOF
		usage: build.sh NAME...
		  names:  ${etcd_names[*]} kwok ${kube_names[*]} pebbledash-last pebbledash-at-COMMIT
		  groups: etcd-all kube-all
	EOF
	exit 2
}

family_of() {
	case $1 in
	etcd*) echo etcd ;;
	kwok) echo kwok ;;
	pebbledash-*) echo released ;;
	*) echo kube ;;
	esac
}

version_of() {
	case $(family_of "$1") in
	etcd) echo "$etcd_version" ;;
	kwok) echo "$kwok_version" ;;
	kube) if [[ $1 == kube-* ]]; then echo "${PEBBLEDASH_KUBE_VERSION:-$kube_version}"; else echo "${PEBBLEDASH_KUBE_VERSION:-$hollow_version}"; fi ;;
	released) if [[ $1 == pebbledash-last ]]; then echo "$last_release"; else echo "${1#pebbledash-at-}"; fi ;;
	esac
}

# The source of hollow-nodes is ours, so its name tells that as well as the version.
path_of() {
	case $1 in
	hollow-nodes) echo "$bin/$1-$(cksum <"$here/kube/hollow-nodes/main.go" | cut -d' ' -f1)-$(version_of "$1")" ;;
	*) echo "$bin/$1-$(version_of "$1")" ;;
	esac
}

# build_etcd NAME OUT
build_etcd() {
	nice -n 10 go build -C "$here/etcd" -mod=readonly -trimpath -ldflags '-s -w' \
		-o "$2" "./cmd/$1"
}

# build_kwok NAME OUT
#
# With kwok's own versions of all libraries. It cannot list nodes with client-go v0.38.
#
# REQUIRES: the kwok lock, for the module.
build_kwok() {
	local module=$cache/kwok-module main=sigs.k8s.io/kwok/cmd/kwok
	rm -rf "$module" && mkdir "$module" && go -C "$module" mod init kwok || return
	go get -C "$module" "$main@$kwok_version" || return
	CGO_ENABLED=1 GOFLAGS=${DEV_GOFLAGS-} GOGC=400 go build -C "$module" -buildvcs=false -ldflags=-s -o "$2" "$main" || return
	rm -rf "$module"
}

# build_released NAME OUT
#
# Benchmarks measure these programs, so they have today's profile, as make build does.
#
# REQUIRES: the released lock, for the folder of the sources.
build_released() {
	local commit source app=github.com/pebbledash/pebbledash/cmd/pebbledash/app
	commit=$(version_of "$1") source=$cache/released-$commit
	rm -rf "$source" && mkdir "$source" || return
	git -C "$here/../.." archive "$commit" | tar -x -C "$source" ||
		die "there is no commit $commit: it needs the whole history (git fetch --unshallow)"
	[[ ! -f $source/cmd/pebbledash/internal/cli/version.go ]] || app=${app%/app}/internal/cli
	CGO_ENABLED=1 GOGC=400 nice -n 10 go build -C "$source" -trimpath -pgo="$here/../../cmd/pebbledash/cpu.pgo" \
		-ldflags "-X $app.version=$commit -X $app.gitSHA=$commit" -o "$2" ./cmd/pebbledash || return
	rm -rf "$source"
}

# build_kube NAME OUT
#
# REQUIRES: the kube lock, for the wrapper module.
build_kube() {
	local version wrapper flags='-s -w' main=k8s.io/kubernetes/cmd/$1 pkg major minor
	version=$(version_of "$1") wrapper=$cache/kube-$version
	# Built by the name of the file, for its build tag.
	[[ $1 != hollow-nodes ]] || main=$here/kube/hollow-nodes/main.go
	if [[ ! -f $wrapper/go.mod ]]; then
		say "preparing the wrapper module in $wrapper"
		"$here/kube/wrapper.sh" "$version" "$wrapper" || return
	fi
	IFS=. read -r major minor _ <<<"${version#v}"
	for pkg in k8s.io/component-base/version k8s.io/client-go/pkg/version; do
		flags+=" -X $pkg.gitVersion=$version -X $pkg.gitTreeState=archive"
		flags+=" -X $pkg.gitMajor=$major -X $pkg.gitMinor=$minor"
	done
	# The compiler is faster with fewer garbage collections, and without the debugging information that -w drops.
	GOGC=400 nice -n 10 go build -C "$wrapper" -mod=mod -trimpath -gcflags=all=-dwarf=false -ldflags "$flags" \
		-o "$2" "$main"
}

# check NAME FILE asks a fresh binary for its version.
check() {
	local flag=--version answer want
	case $1 in etcdctl | etcdutl) flag=version ;; esac
	want=$(version_of "$1")
	answer=$("$2" "$flag" 2>&1) || true
	[[ $answer == *"${want#v}"* ]] || die "$1 was built, but says '$answer' instead of $want"
}

# warn_of_long_build NAME says how to avoid the build, before its output fills the terminal.
warn_of_long_build() {
	case $1 in
	kube-apiserver)
		say "a control plane takes some 25 minutes of CPU to build"
		say "make try, kubemark and search do without if you add KUBE_RELEASE=v1.34.3, which downloads it, or KUBE_BIN=FOLDER"
		;;
	hollow-nodes)
		say "hollow kubelets take 18 minutes of CPU to build"
		say "a load test does without if you add KUBELET=kwok, or KUBE_RELEASE=v1.34.3, which downloads them"
		;;
	*) return 0 ;;
	esac
	[[ -t 2 ]] || return 0
	say "the build begins in 10 seconds; Ctrl-C ends it"
	sleep 10
}

# ensure NAME builds one binary unless it is there.
ensure() {
	local name=$1 out family tmp started=$SECONDS tool
	out=$(path_of "$name")
	[[ ! -x $out ]] || return 0
	for tool in go flock; do
		command -v "$tool" >/dev/null || die "$name has to be built, and there is no $tool in PATH"
	done
	mkdir -p "$bin" || die "cannot create $bin"

	# The go tool inherits the lock: should only this script be killed, the
	# next caller waits for the orphan, and then finds its work in Go's cache.
	family=$(family_of "$name")
	exec 9>"$cache/$family.lock"
	if ! flock --nonblock 9; then
		say "$name: waiting for another build of $family"
		flock 9
	fi
	if [[ ! -x $out ]]; then # else whoever held the lock has built it
		say "$name: building $out"
		warn_of_long_build "$name"
		# NB: one fixed name, so that killed builds do not pile up; the lock
		# keeps it ours.
		tmp=$bin/.$(basename "$out").tmp
		"build_$family" "$name" "$tmp" || die "$name was not built, see above"
		check "$name" "$tmp"
		mv -f "$tmp" "$out"
		say "$name: done in $((SECONDS - started)) s"
	fi
	exec 9>&-
}

main() {
	[[ $# -gt 0 ]] || usage
	local arg name names=()
	for arg; do
		case $arg in
		etcd-all) names+=("${etcd_names[@]}") ;;
		kube-all) names+=("${kube_names[@]}") ;;
		pebbledash-at-*) names+=("$arg") ;;
		-h | --help) usage ;;
		*)
			case " ${etcd_names[*]} kwok ${kube_names[*]} pebbledash-last " in
			*" $arg "*) names+=("$arg") ;;
			*)
				say "error: unknown peer '$arg'"
				usage
				;;
			esac
			;;
		esac
	done

	here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd -P)
	cache=${PEBBLEDASH_CACHE:-${HOME:?neither PEBBLEDASH_CACHE nor HOME is set}/.cache/pebbledash}
	[[ $cache == /* ]] || cache=$PWD/$cache
	bin=$cache/bin
	etcd_version=$(sed -n 's|^[[:space:]]*go\.etcd\.io/etcd/server/v3 \(v[^ ]*\).*|\1|p' "$here/etcd/go.mod")
	[[ -n $etcd_version ]] || die "no go.etcd.io/etcd/server/v3 in $here/etcd/go.mod"
	readonly here cache bin etcd_version

	# The same binary whatever the caller's settings are. -p=2: a build shares
	# the machine with other work.
	export CGO_ENABLED=0 GOWORK=off GOFLAGS='-p=2 -buildvcs=false'
	unset GOOS GOARCH GOEXPERIMENT

	for name in "${names[@]}"; do ensure "$name"; done
	for name in "${names[@]}"; do path_of "$name"; done
}

# In a function, so that bash has read the whole file before the long build.
main "$@"
exit
