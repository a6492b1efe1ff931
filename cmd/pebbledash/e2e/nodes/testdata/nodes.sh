#!/usr/bin/env bash
# Kubernetes nodes on one Linux machine, with a real kubelet, containerd and runc, and without a registry.
#
#   network          make the nodes' network, and print a line. At the end of the input, remove everything.
#   up N             start node N (1 to 9): name nN, address 10.41.0.N, pods in 10.42.N.0/24
#   on N CMD...      run a command on node N. /share is common to all nodes, and /src is the checkout (read-only).
#   addons           names for headless Services, and a default StorageClass with local volumes
#
# Variables: LAB (the nodes' folder), SRC (the checkout), KUBE_BIN, ETCD, IMAGES (archives, one a line), and VERSION and
# FROM_VERSION (two tags for the same Kubernetes, so that "kubeadm upgrade" has work to do).
#
# Each node has its own network, mount, pid, uts, ipc and cgroup namespaces. The nodes' network has no link to the
# machine's, and /sys and /proc/sys (but for net/) are read-only.
set -euo pipefail
self=$(realpath "$0")
registry=registry.example.com

retry() { local end=$((SECONDS + $1)); shift; until "$@" >/dev/null 2>&1; do ((SECONDS < end)) || return 1; sleep 0.3; done; }
first_process() { pgrep -P "$(<"$LAB/n$1.pid")"; }
on() {
	local pid; pid=$(first_process "$1"); shift
	nsenter -t "$pid" -m -n -p -u -i env -i HOME=/root PATH=/usr/local/bin:/kube:/usr/sbin:/usr/bin \
		KUBECONFIG=/etc/kubernetes/admin.conf CONTAINERD_NAMESPACE=k8s.io "$@"
}
switch() { nsenter -t "$(<"$LAB/switch.pid")" -n "$@"; }

# image PROGRAM NAME TAG... packs a program and its libraries in the format of "docker save".
image() {
	local program=$1 name=$2 work lib; shift 2
	work=$(mktemp -d -p "$LAB")
	install -D "$program" "$LAB/layer/usr/local/bin/$name"
	install -d -m 1777 "$LAB/layer/tmp"
	# NB: ldd calls conda-forge's control plane static, but it needs the loader.
	for lib in $(ldd "$program" /bin/sh 2>/dev/null | grep -oP '\s\K/\S+'); do install -D "$lib" "$LAB/layer$lib"; done
	tar -C "$LAB/layer" --numeric-owner -cf "$work/layer.tar" .
	jq -n --arg sum "sha256:$(openssl sha256 -r "$work/layer.tar" | cut -c-64)" --arg arch "$(dpkg --print-architecture)" \
		"{os: \"linux\", architecture: \$arch, rootfs: {type: \"layers\", diff_ids: [\$sum]},
		  config: {Env: [\"PATH=/usr/local/bin\"], Entrypoint: [\"/usr/local/bin/$name\"]}}" >"$work/config.json"
	jq -n '[{Config: "config.json", Layers: ["layer.tar"], RepoTags: $ARGS.positional}]' --args "$@" >"$work/manifest.json"
	tar -C "$work" -cf "$LAB/share/images/$name.tar" manifest.json config.json layer.tar
	rm -r "$work" "$LAB/layer"
}

images() {
	local v=$VERSION c
	mkdir -p "$LAB/share/images"
	# NB: without a version kubeadm asks the internet for one.
	"$KUBE_BIN/kubeadm" config images list --kubernetes-version="$v" >"$LAB/share/wanted"
	printf '#include <signal.h>\n#include <unistd.h>\nint main(int n, char **a) { signal(SIGTERM, _exit); while (n < 2) pause(); }\n' |
		gcc -static -xc -o "$LAB/pause" - # NB: "kubeadm upgrade" runs "pause -v" in a Job, and waits for its end.
	# NB: kubeadm's preflight wants all images, even those of skipped addons.
	# shellcheck disable=SC2046
	image "$LAB/pause" pause $(grep -E 'pause|coredns|kube-proxy' "$LAB/share/wanted") "registry.k8s.io/kube-proxy:$FROM_VERSION"
	for c in kube-apiserver kube-controller-manager kube-scheduler; do
		image "$KUBE_BIN/$c" $c "registry.k8s.io/$c:$v" "registry.k8s.io/$c:$FROM_VERSION"
	done
	image "$ETCD" etcd "$(grep /etcd: "$LAB/share/wanted")"
	xargs -d '\n' cp -t "$LAB/share/images" <<<"$IMAGES"
}

# The nodes' router is alone in a network namespace, so their default route leads nowhere.
network() {
	trap down EXIT
	trap '' PIPE
	images
	setsid unshare -n sleep infinity </dev/null >/dev/null 2>&1 &
	echo $! >"$LAB/switch.pid"
	until [[ $(readlink /proc/$!/ns/net) != "$(readlink /proc/self/ns/net)" ]]; do sleep 0.1; done
	switch sh -ec 'ip link set lo up; ip link add br0 address 02:00:00:00:00:fe type bridge; ip addr add 10.41.0.254/24 dev br0
		ip link set br0 up; echo 1 >/proc/sys/net/ipv4/ip_forward'
	# The cgroups are below the caller's, so its limits still hold.
	local controllers path
	while IFS=: read -r _ controllers path; do
		[[ -z $controllers ]] || echo "$controllers /sys/fs/cgroup/${controllers#name=}${path%/}/test-nodes-$!"
	done </proc/self/cgroup >"$LAB/cgroups"
	echo ready
	cat
}

files() {
	local n=$1 root=$LAB/n$1 d
	mkdir -p "$root"/{usr,local/bin,etc/{containerd,cni/net.d,kubernetes/manifests},var/{log,lib,backups},run,proc,sys,dev,tmp,root,share,src,kube,old}
	for d in bin sbin lib lib64; do ln -s usr/$d "$root/$d"; done
	ln -s /run "$root/var/run"
	cp -a /etc/alternatives "$root/etc/"
	cp -L /etc/{os-release,protocols} "$root/etc/"
	echo root:x:0:0::/root:/bin/bash >"$root/etc/passwd"
	echo root:x:0: >"$root/etc/group"
	openssl rand -hex 16 >"$root/etc/machine-id"
	{ echo 127.0.0.1 localhost; for d in {1..9}; do echo "10.41.0.$d n$d"; done; } >"$root/etc/hosts"
	printf 'nameserver 10.41.0.1\nsearch cluster.local\n' >"$root/etc/resolv.conf"
	cat >"$root/etc/containerd/config.toml" <<-END
		version = 2
		[plugins."io.containerd.grpc.v1.cri"]
		sandbox_image = "$(grep /pause: "$LAB/share/wanted")"
		# NB: without CAP_SYS_RESOURCE runc cannot lower oom_score_adj.
		restrict_oom_score_adj = true
		disable_apparmor = true
		[plugins."io.containerd.grpc.v1.cri".cni]
		bin_dir = "/usr/lib/cni"
	END
	echo '{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam":
		{"type": "host-local", "subnet": "10.42.'"$n"'.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}' >"$root/etc/cni/net.d/pods.conflist"
	# NB: kubeadm starts and stops the kubelet only through an init system. This is enough of one.
	cat >"$root/local/bin/systemctl" <<-'END'
		#!/bin/bash
		[[ ${2:-} == kubelet* ]] || { [[ $1 == daemon-reload ]]; exit; }
		stop() {
			rm -f /etc/kubelet.on
			[[ ! -e /run/kubelet.pid ]] || kill "$(</run/kubelet.pid)"
			while [[ -e /run/kubelet.pid ]]; do sleep 0.2; done
		}
		case $1 in
		stop) stop ;;
		start) touch /etc/kubelet.on ;;
		restart) stop; touch /etc/kubelet.on ;;
		is-active) [[ -e /etc/kubelet.on ]] && echo active ;;
		esac
	END
	cat >"$root/local/bin/first-process" <<-'END'
		#!/bin/bash
		containerd >>/var/log/containerd.log 2>&1 &
		while sleep 1; do
			[[ -e /etc/kubelet.on ]] || continue
			. /var/lib/kubelet/kubeadm-flags.env
			kubelet --config=/var/lib/kubelet/config.yaml --kubeconfig=/etc/kubernetes/kubelet.conf \
				--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf $KUBELET_KUBEADM_ARGS >>/var/log/kubelet.log 2>&1 &
			echo $! >/run/kubelet.pid
			wait $!
			rm /run/kubelet.pid
		done
	END
	chmod +x "$root"/local/bin/*
}

enter() {
	local path dir f
	while read -r _ path; do
		for dir in "$path" "$path/n$1"; do
			mkdir -p "$dir"
			# NB: a new cpuset has no processors, and takes no process.
			for f in cpuset.cpus cpuset.mems; do [[ ! -e $dir/$f ]] || cat "$dir/../$f" >"$dir/$f"; done
		done
		# NB: by default a whole cgroup gets the processor time of one thread outside.
		[[ ! -e $path/cpu.shares ]] || echo 3072 >"$path/cpu.shares"
		echo $$ >"$path/n$1/cgroup.procs"
	done <"$LAB/cgroups"
	exec unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child --propagation=private bash "$self" boot "$1"
}

boot() {
	[[ $$ == 1 ]]
	local root=$LAB/n$1 d controllers
	hostname "n$1"
	# NB: containerd's overlays cannot lie on an overlay. So the root is a plain folder that borrows /usr.
	mount --bind "$root" "$root"
	cd "$root"
	mount --bind -o ro /usr usr
	mount --bind local usr/local
	mount -t tmpfs -o mode=755 libexec usr/libexec # NB: the kubelet makes a folder there for kube-controller-manager.
	mount --bind -o ro "$KUBE_BIN" kube
	mount --bind -o ro "$SRC" src
	mount --bind "$LAB/share" share
	mount -t tmpfs -o mode=755 run run
	mount -t tmpfs -o mode=755 dev dev
	cp -a /dev/{null,zero,full,random,urandom,tty} dev/
	mkdir dev/shm
	ln -s /proc/self/fd dev/fd
	ln -s fd/0 dev/stdin
	ln -s null dev/kmsg # NB: the kubelet does not start without it.
	mount -t proc proc proc
	mount --bind proc/sys proc/sys
	mount --bind proc/sys/net proc/sys/net
	mount -o remount,bind,ro "$root/proc/sys"
	# NB: the kubelet sets these for the whole machine, or exits. KubeletInUserNamespace helps only in a user
	# namespace. So it is shown files that have the values already.
	for d in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
		kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
		echo "${d#*=}" >"run/${d//\//.}"
		mount --bind "run/${d//\//.}" "proc/sys/${d%=*}"
	done
	mount -t sysfs -o ro sysfs sys
	mount -t tmpfs -o mode=755 cgroup sys/fs/cgroup
	while read -r controllers _; do
		mkdir "sys/fs/cgroup/${controllers#name=}"
		mount -t cgroup -o "${controllers/#name=/none,name=}" cgroup "sys/fs/cgroup/${controllers#name=}"
	done <"$LAB/cgroups"
	pivot_root . old # NB: runc does not work under chroot.
	cd /
	hash -r
	umount -l /old
	mount --make-rshared /
	exec env -i PATH=/usr/local/bin:/kube:/usr/sbin:/usr/bin first-process
}

up() {
	local n=$1
	files "$n"
	setsid bash "$self" enter "$n" </dev/null >>"$LAB/n$n.log" 2>&1 &
	echo $! >"$LAB/n$n.pid"
	retry 120 pgrep -P $! -x first-process || { cat "$LAB/n$n.log"; return 2; }
	switch sh -ec "ip link add v$n type veth peer name eth0 address 02:00:00:00:00:0$n netns $(first_process "$n")
		ip link set v$n master br0 up; ip route replace 10.42.$n.0/24 via 10.41.0.$n"
	on "$n" sh -ec "ip link set lo up; ip addr add 10.41.0.$n/24 dev eth0; ip link set eth0 up
		ip route add default via 10.41.0.254; echo 1 >/proc/sys/net/ipv4/ip_forward"
	retry 120 on "$n" ctr version
	# The tags are those of the released chart, of the manual, and of an upgrade.
	on "$n" bash -ec "for f in /share/images/*.tar; do ctr images import \$f; done
		for name in pebbledash pebbledash/etcd; do
			ctr images tag \$(ctr images ls -q | grep ^localhost/\$name:) $registry/\$name:{v0.4.0,v0.5.0,v0.5.1}
		done" >/dev/null
}

addons() {
	local root n i
	# Unlike CoreDNS, this has no cache that keeps a pod's old address.
	cat >"$LAB/share/dns.sh" <<-'END'
		mkdir -p /run/names
		dnsmasq -C /dev/null --user=root --group=root --no-resolv --local=/#/ --addn-hosts=/run/names --pid-file=/run/dns.pid
		while sleep 1; do
			kubectl get endpointslices -A -w --output-watch-events -o json | jq --unbuffered -r '.object.metadata as $m |
				$m.uid + " " + ([select(.type != "DELETED").object.endpoints[]? | select(.hostname and .conditions.ready) |
				"\(.addresses[0]) \(.hostname).\($m.labels["kubernetes.io/service-name"]).\($m.namespace).svc.cluster.local"] | join(","))' |
				while read -r file names; do tr , '\n' <<<"$names" >/run/names/$file; kill -HUP "$(</run/dns.pid)"; done
		done
	END
	on 1 sh -c 'setsid -f bash /share/dns.sh </dev/null >/var/log/dns.log 2>&1'
	{
		echo '{"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "kubernetes.io/no-provisioner",
			"volumeBindingMode": "WaitForFirstConsumer",
			"metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}}'
		# NB: the kubelet applies fsGroup to "local" volumes, but not to hostPath.
		for root in "$LAB"/n?; do for i in {1..30}; do
			n=${root##*/}
			mkdir -p "$root/var/volumes/$i/lost+found"
			jq -n --arg n "$n" --arg i "$i" '{apiVersion: "v1", kind: "PersistentVolume", metadata: {name: "\($n)-\($i)"}, spec: {
				storageClassName: "local", capacity: {storage: "20Gi"}, accessModes: ["ReadWriteOnce"], local: {path: "/var/volumes/\($i)"},
				nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: "kubernetes.io/hostname", operator: "In", values: [$n]}]}]}}}}'
		done; done
	} | on 1 kubectl apply --validate=false -f - >/dev/null
}

# The end of a pid namespace's first process ends all others, and with them the mounts.
stop_node() {
	local pid
	switch ip link del "v$1" || true
	if pid=$(first_process "$1"); then kill -KILL "$pid"; retry 120 test ! -e "/proc/$pid"; fi
	rm "$LAB/n$1.pid"
}

down() {
	local n path
	set +e
	for n in {1..9}; do [[ ! -e $LAB/n$n.pid ]] || stop_node "$n"; done
	kill "$(<"$LAB/switch.pid")"
	rm "$LAB/switch.pid"
	while read -r _ path; do [[ ! -d $path ]] || retry 20 find "$path" -depth -type d -delete; done <"$LAB/cgroups"
	rm -rf --one-file-system "$LAB"
}

"$@"
exit
