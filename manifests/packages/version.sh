#!/usr/bin/env bash
#
# version.sh prints the version of the checkout in the current directory.
#
# Only an unchanged commit with the tag that version.go names is that release. Any other gets a version such as
# v0.5.1-dev.20270102151042.g3d5ef93a. It sorts after the release and by the commit's time, because kubeadm and the
# package managers do not upgrade to a lower version.

set -euo pipefail

release=$(sed -n 's/^const release = "\(.*\)"/\1/p' cmd/pebbledash/internal/cli/version.go)
if [[ $release == *-* ]]; then
	next=$release.dev
else
	next=${release%.*}.$((${release##*.} + 1))-dev
fi

# An archive of the source has no commit, even if it is unpacked in another repository.
if [[ ! -e .git ]] || ! commit=$(TZ=UTC git log -1 --no-show-signature --abbrev=8 --date=format-local:%Y%m%d%H%M%S --format=%cd.g%h); then
	echo "$next"
elif [[ -n $(git --no-optional-locks status --porcelain) ]]; then
	echo "$next.$commit.dirty"
elif [[ -n $(git tag --points-at HEAD --list "$release") ]]; then
	echo "$release"
else
	echo "$next.$commit"
fi
