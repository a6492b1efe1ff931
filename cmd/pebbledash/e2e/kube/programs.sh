#!/usr/bin/env bash
#
# programs.sh [kubemark] prints a folder with a Kubernetes control plane, kubeadm, kubelet and kubectl:
#
#   KUBE_BIN=FOLDER        a folder of your own
#   KUBE_RELEASE=v1.34.3   that release, downloaded once from Kubernetes' site or the mirror KUBE_SITE; with the
#                          argument also its kubemark, if it has one
#   neither                conda-forge's 1.34.3 and helm, installed with micromamba

set -euo pipefail

tools=${PEBBLEDASH_CACHE:-$HOME/.cache/pebbledash}/tools

die() {
	echo "programs.sh: $*" >&2
	exit 1
}

# unpack KIND NAME... downloads the release's archive of that kind, verifies it, and moves those of the named programs
# that it has into $dir. A run that is interrupted leaves no partial program there.
unpack() (
	kind=$1
	shift
	[[ ! -e $dir/.$kind ]] || return 0
	type curl >/dev/null 2>&1 || die "install curl to download a release"
	url=${KUBE_SITE:-https://dl.k8s.io}/$KUBE_RELEASE/kubernetes-$kind-linux-$arch.tar.gz
	mkdir -p "$dir"
	tmp=$(mktemp -d "$dir/.download-XXXXXX")
	trap 'rm -rf "$tmp"' EXIT
	echo "programs.sh: downloading $url" >&2
	fetch=(curl --fail --location --proto-redir '=https' --connect-timeout 30 --speed-limit 1 --speed-time 60)
	sum=$("${fetch[@]}" -sS "$url.sha512") || die "cannot download $url.sha512; check KUBE_RELEASE and the network"
	[[ $sum =~ ^([0-9a-f]{128})([[:space:]]|$) ]] || die "$url.sha512 holds no checksum"
	"${fetch[@]}" --progress-bar -o "$tmp/archive" "$url" || die "cannot download $url"
	[[ $(sha512sum <"$tmp/archive") == "${BASH_REMATCH[1]} "* ]] || die "$url does not match its checksum, and was discarded; try again"
	tar -xzf "$tmp/archive" -C "$tmp" --no-same-owner "kubernetes/$kind/bin"
	for name; do
		if [[ -f $tmp/kubernetes/$kind/bin/$name ]]; then
			mv -f "$tmp/kubernetes/$kind/bin/$name" "$dir/"
		elif [[ $name != kubemark ]]; then # Kubernetes 1.38 has dropped kubemark.
			die "$url has no $name"
		fi
	done
	touch "$dir/.$kind"
)

if [[ -n ${KUBE_BIN:-} ]]; then
	[[ -z ${KUBE_RELEASE:-} ]] || die "set only one of KUBE_BIN and KUBE_RELEASE"
	dir=$KUBE_BIN
elif [[ -n ${KUBE_RELEASE:-} ]]; then
	[[ $KUBE_RELEASE =~ ^v1\.[0-9]+\.[0-9]+(-[a-z]+\.[0-9]+)?$ ]] || die "KUBE_RELEASE must be a version such as v1.34.3"
	arch=$(uname -m | sed -e s/x86_64/amd64/ -e s/aarch64/arm64/)
	dir=$tools/release-$KUBE_RELEASE-$arch
	unpack server kube-{apiserver,controller-manager,scheduler} kubeadm kubelet kubectl
	[[ ${1:-} != kubemark ]] || unpack test kubemark
else
	dir=$tools/kubernetes-1.34.3/bin
	if [[ ! -x $dir/kubeadm ]]; then
		type micromamba >/dev/null 2>&1 || die "set KUBE_RELEASE=v1.34.3 to download Kubernetes, or set KUBE_BIN, or install micromamba"
		micromamba create -q -y -p "${dir%/bin}" -c conda-forge kubernetes-{server,client}=1.34.3 kubernetes-helm=4 >&2
	fi
fi
echo "$dir"
