#!/usr/bin/env bash
#
# cluster.sh [FLAG...] starts a cluster of members on the loopback interface, from
# the program that make build has made, prints its endpoints when all of them
# serve, and stops it on ctrl-C. FLAGs go to every member. It is for trying things
# out: all members are on one machine.
#
#   MEMBERS  how many, 1 to 5; 3 if not set
#   ADDRESS  the loopback address to listen on; 127.0.0.1 if not set
#   DATA     a folder for the members' data and logs; data/cluster if not set.
#            An existing cluster there is started again, and needs the same MEMBERS.
#
# Member m1 serves clients at 2379, other members at 2380 and the console at 2383;
# m2 at 12379, 12380 and 12383; and so on.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

members=${MEMBERS:-3}
address=${ADDRESS:-127.0.0.1}
data=${DATA:-data/cluster}

[[ $members =~ ^[1-5]$ ]] || { echo "cluster: MEMBERS is '$members' and must be 1 to 5" >&2; exit 2; }
[[ $address == 127.* ]] || { echo "cluster: ADDRESS is '$address' and must begin with 127." >&2; exit 2; }
[[ -x bin/pebbledash ]] || { echo 'cluster: there is no bin/pebbledash; use make build' >&2; exit 2; }

# A member with data ignores --initial-cluster, so MEMBERS cannot resize a cluster.
existing=$members
for i in {1..5}; do [[ ! -d $data/m$i ]] || existing=$i; done
if ((existing != members)); then
	echo "cluster: MEMBERS is $members, but $data holds a cluster of $existing; set MEMBERS=$existing, or set DATA to a new folder" >&2
	exit 2
fi

client() { echo "http://$address:$((2379 + 10000 * ($1 - 1)))"; }
peer() { echo "http://$address:$((2380 + 10000 * ($1 - 1)))"; }
operators() { echo "http://$address:$((2383 + 10000 * ($1 - 1)))"; }
join() { local IFS=,; echo "$*"; }

# ready succeeds if a member serves clients. The timeout lets the script handle a signal
# while a member does not answer.
ready() {
	local status=
	{
		exec 3<>"/dev/tcp/$address/$((2379 + 10000 * ($1 - 1)))" &&
			printf 'GET /readyz HTTP/1.0\r\nHost: localhost\r\n\r\n' >&3 && read -r -t 5 _ status _ <&3
		exec 3>&-
	} 2>/dev/null
	[[ $status == 200 ]]
}

initial=() endpoints=()
for ((i = 1; i <= members; i++)); do
	initial+=("m$i=$(peer "$i")")
	endpoints+=("$(client "$i")")
done

pids=()
stop() {
	trap - EXIT INT TERM
	((${#pids[@]})) && kill "${pids[@]}" 2>/dev/null
	wait
}
trap stop EXIT
trap 'exit 0' INT TERM

mkdir -p "$data"
for ((i = 1; i <= members; i++)); do
	log=$data/m$i.log
	: >"$log"
	bin/pebbledash --log-format=console --name="m$i" --data-dir="$data/m$i" \
		--listen-client-urls="$(client "$i")" --advertise-client-urls="$(client "$i")" \
		--listen-operators-urls="$(operators "$i")" --console \
		--listen-peer-urls="$(peer "$i")" --initial-advertise-peer-urls="$(peer "$i")" \
		--initial-cluster="$(join "${initial[@]}")" --initial-cluster-token=local "$@" >"$log" 2>&1 &
	pids+=($!)
done

for ((i = 1; i <= members; i++)); do
	until (ready "$i"); do
		kill -0 "${pids[i - 1]}" 2>/dev/null || { echo "cluster: m$i does not start:" >&2; tail -n 5 "$data/m$i.log" >&2; exit 1; }
		sleep 0.1
	done
	echo "m$i  process ${pids[i - 1]}  $(client "$i")  $data/m$i.log"
done
echo
echo "console: $(operators 1)/console/"
echo "export ETCDCTL_ENDPOINTS=$(join "${endpoints[@]}")"
echo "kube-apiserver --etcd-servers=$(join "${endpoints[@]}")"

# A killed member can be restarted by hand. The others keep running.
wait
