#!/usr/bin/env bash
#
# licenses.sh prints the licences and notices of everything that is linked into pebbledash and into etcd's tools.
# It fails if a module has no licence.

set -euo pipefail
shopt -s nullglob nocaseglob
export LC_ALL=C
cd "$(dirname "${BASH_SOURCE[0]}")"

# show TITLE FILE
show() { printf '\n======== %s\n\n' "$1" && cat "$2"; }

format='{{with .Module}}{{.Path}}{{with .Version}}@{{.}}{{end}}|{{.Dir}}|{{$.Dir}}{{end}}'
packages=$(CGO_ENABLED=1 go list -C ../.. -tags=static -deps -f "$format" ./cmd/pebbledash &&
	CGO_ENABLED=0 go list -C etcdctl -deps -f "$format" go.etcd.io/etcd/{etcdctl,etcdutl}/v3)

echo "The licences and notices of Pebbledash, of etcdctl and etcdutl, and of their libraries. A Go module's source is at its path and version."
declare -A visited licensed
while IFS='|' read -r module root dir; do
	# A module may hold code of others, with a licence in that code's folder.
	while [[ $dir == "$root"* && -z ${visited[$dir]-} ]]; do
		visited[$dir]=1
		for file in "$dir"/{*licen[cs]e*,copying*,notice*,patents*}; do
			[[ -f $file && $file != *.go && $file != *.sh ]] || continue
			show "$module${file#"$root"}" "$file"
			licensed[$module]=1
		done
		dir=${dir%/*}
	done
	[[ -n ${licensed[$module]-} ]] || {
		echo "licenses.sh: $module has no licence file: replace the module, or ask its authors for one" >&2
		exit 1
	}
done < <(sort -u <<<"$packages")

# Distributions move this file out of GOROOT. The modules of golang.org/x have the same one.
show "Go's runtime and standard library" "$(go list -C ../.. -m -f '{{.Dir}}' golang.org/x/sys)/LICENSE"

show 'GNU C Library' - <<'END'
pebbledash is linked with the GNU C Library, which is under the GNU Lesser General Public License, version 2.1 or later.
To link it with another version of that library, run "make dist" or "make build" in Pebbledash's source.
END
for file in /usr/share/doc/libc6/copyright /usr/share/common-licenses/LGPL-2.1 /usr/share/licenses/glibc/*; do
	[[ ! -f $file ]] || show "GNU C Library: ${file##*/}" "$file"
done
