#!/usr/bin/env bash
#
# names.sh writes names.txt: every flag, with its default, and every key of --config-file
# that an etcd of each version takes. It asks etcd's own packages, which it builds through
# the module proxy (minutes, the first time).
#
#   cmd/pebbledash/app/options/etcdfiles/names.sh
#
# A line is "flag NAME VERSIONS DEFAULT" or "key SECTION.NAME VERSIONS". The default is
# that of the newest version which has the flag.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

# The module of 3.4 had no version of that name yet.
readonly versions=(
	3.4=go.etcd.io/etcd@v0.5.0-alpha.5.0.20200910180754-dd1b699fc489
	3.5=go.etcd.io/etcd/server/v3@v3.5.35
	3.6=go.etcd.io/etcd/server/v3@v3.6.16
	3.7=go.etcd.io/etcd/server/v3@v3.7.5
)

# A later 3.4 has these too; the proxy does not know it.
readonly later=(
	'3.4 flag next-cluster-version-compatible false'
	'3.4 key next-cluster-version-compatible'
)

work=$(mktemp -d)
trap 'chmod -R u+w "$work" && rm -rf "$work"' EXIT

# ask VERSION MODULE@VERSION prints "VERSION flag NAME DEFAULT" and "VERSION key NAME".
ask() {
	local version=$1 module=$2 package=${2%@*}
	mkdir "$work/$version"
	(
		cd "$work/$version"
		cat >main.go <<-GO
			package main

			import (
				"$package/embed"
				"$package/etcdmain"
			)

			func main() {
				etcdmain.PrintFlags()
				embed.PrintKeys()
			}
		GO
		go mod init names
		go get "$module" golang.org/x/sys@latest
		go mod tidy -e || true # the packages' functions are not there yet
		go mod vendor -e
		cat >"vendor/$package/etcdmain/names.go" <<-GO
			package etcdmain

			import (
				"flag"
				"fmt"
			)

			func PrintFlags() {
				newConfig().cf.flagSet.VisitAll(func(f *flag.Flag) { fmt.Println("flag", f.Name, f.DefValue) })
			}
		GO
		cat >"vendor/$package/embed/names.go" <<-GO
			package embed

			import (
				"fmt"
				"reflect"
				"strings"
			)

			func PrintKeys() { printKeys("", reflect.TypeOf(configYAML{})) }

			func printKeys(prefix string, t reflect.Type) {
				for i := 0; i < t.NumField(); i++ {
					f, of := t.Field(i), t.Field(i).Type
					if of.Kind() == reflect.Ptr {
						of = of.Elem()
					}
					name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
					switch {
					case name == "-" || name == "" && !f.Anonymous:
					case name == "":
						printKeys(prefix, of)
					case of.Kind() == reflect.Struct:
						printKeys(prefix+name+".", of)
					default:
						fmt.Println("key", prefix+name)
					}
				}
			}
		GO
		go run -mod=vendor .
		# 3.4 and 3.5 read some keys only for their v2 proxy.
		sed -n 's/.*`json:"\([^"]*\)"`.*/key \1/p' "vendor/$package/etcdmain/config.go"
	) | sed "s/^/$version /"
}

for v in "${versions[@]}"; do
	ask "${v%%=*}" "${v#*=}"
done >"$work/all"
printf '%s\n' "${later[@]}" >>"$work/all"

LC_ALL=C sort -k2,3 -k1,1 "$work/all" | awk '
	function flush() { if (name != "") print name " " versions (standard == "" ? "" : " " standard) }
	$2 " " $3 != name { flush(); name = $2 " " $3; versions = "" }
	{
		versions = versions (versions == "" ? "" : ",") $1
		standard = $0
		sub(/^[^ ]+ [^ ]+ [^ ]+ ?/, "", standard)
	}
	END { flush() }
' >names.txt
