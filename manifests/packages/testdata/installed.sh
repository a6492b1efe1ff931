#!/usr/bin/env bash
#
# installed.sh FILE NEWER PAGE installs a package, and later a newer one, on a machine with
# systemd, and checks that the member serves and keeps its data. TestInstalled runs it.

set -euxo pipefail

etcdctl=/usr/lib/pebbledash/etcdctl file=$1 newer=$2 page=$3
case $file in
*.deb)
	install() { dpkg --install "$1"; }
	remove() { dpkg --remove pebbledash; }
	;;
*.rpm)
	install() { rpm --force-debian --nodeps --upgrade "$1"; }
	remove() { rpm --force-debian --erase pebbledash; }
	;;
esac
export ETCDCTL_ENDPOINTS=http://127.0.0.1:2379
# set -e ignores a command that begins with "!".
not() { ! "$@"; }
value() { "$etcdctl" get k --print-value-only; }
property() { systemctl show --property="$1" --value "${2:-pebbledash}"; }

# The operator starts the member, which runs as its own user.
install "$file"
not systemctl is-active pebbledash
echo 'ETCD_LOG_LEVEL=warn' >>/etc/pebbledash/pebbledash.env
systemctl enable --now pebbledash
"$etcdctl" put k v1
[[ $(stat --format=%U "/proc/$(property MainPID)") == pebbledash ]]
[[ $(stat --format=%U:%a /var/lib/pebbledash) == pebbledash:700 ]]
man --where pebbledash
gzip -dc "$(man --where pebbledash)" | grep -c data.*dir

# A second member has variables of its own, as in manifests/systemd.
sed -e 's/2379/3379/; s/=default/=m1/; s|pebbledash/data|pebbledash/m1|' /etc/pebbledash/pebbledash.env >/etc/pebbledash/m1.env
echo 'ETCD_LISTEN_PEER_URLS=http://127.0.0.1:3380' >>/etc/pebbledash/m1.env
systemctl start pebbledash@m1
ETCDCTL_ENDPOINTS=http://127.0.0.1:3379 "$etcdctl" put k m1

# Its raft log moves to another disk, with the commands of docs/configuration.md.
mount --mkdir -t tmpfs wal /mnt/wal
timeout 2m bash -exc "$(sed -n '/^```sh$/,/^```$/{//!p}' "$page")"
[[ -e /mnt/wal/m1/OWNER && $(ETCDCTL_ENDPOINTS=http://127.0.0.1:3379 value) == m1 ]]

# The follower runs only after the operator has configured and enabled it.
[[ $(systemctl is-enabled pebbledash-backup) == disabled ]]
mkdir -p /var/backups/pebbledash
chown pebbledash /var/backups/pebbledash
printf '%s\n' PEBBLEDASH_REPOSITORY=/var/backups/pebbledash PEBBLEDASH_ALLOW_UNENCRYPTED=true >/etc/pebbledash/backup.env
systemctl enable --now pebbledash-backup
until compgen -G '/var/backups/pebbledash/backups/*.json'; do
	systemctl is-active pebbledash-backup || { journalctl --no-pager --unit=pebbledash-backup && false; }
	sleep 0.2
done

# The mirror needs no configuration where kubeadm's certificates are. Only root can read their keys.
[[ $(systemctl is-enabled pebbledash-mirror) == disabled ]]
pki=/etc/kubernetes/pki/etcd
mkdir -p $pki
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=etcd -addext subjectAltName=IP:127.0.0.1 \
	-keyout $pki/ca.key -out $pki/ca.crt
for name in server peer healthcheck-client; do
	cp $pki/ca.crt $pki/$name.crt
	cp -p $pki/ca.key $pki/$name.key
done
at_mirror() { ETCDCTL_ENDPOINTS=https://127.0.0.1:2479 ETCDCTL_CACERT=$pki/ca.crt ETCDCTL_CERT=$pki/peer.crt ETCDCTL_KEY=$pki/peer.key "$@"; }
systemctl stop pebbledash
pebbledash --data-dir=/tmp/source --{listen,advertise}-client-urls=https://127.0.0.1:2379 --client-cert-auth \
	--cert-file=$pki/server.crt --key-file=$pki/server.key --trusted-ca-file=$pki/ca.crt &
until at_mirror env ETCDCTL_ENDPOINTS=https://127.0.0.1:2379 "$etcdctl" put k source; do kill -0 $!; done
systemctl enable --now pebbledash-mirror
until [[ $(at_mirror pebbledash mirror status -w json) == *'"in step"'* ]]; do
	systemctl is-active pebbledash-mirror
	sleep 0.2
done
[[ $(stat --format=%U:%a /var/lib/pebbledash-mirror) == root:700 ]]

# A promotion restarts the program. systemd must not take that for a stop.
kill $!
wait $!
mirror=$(property MainPID pebbledash-mirror)
at_mirror pebbledash mirror promote --yes
[[ $(property ActiveState pebbledash-mirror) == active && $(property MainPID pebbledash-mirror) == "$mirror" ]]
systemctl start pebbledash

# An upgrade restarts the member and the mirror, with their data and configuration.
before=$(property MainPID)
install "$newer"
[[ $(property MainPID) != "$before" && $(property MainPID pebbledash-mirror) != "$mirror" ]]
[[ $(at_mirror value) == source ]]
[[ $(value) == v1 ]]
grep ETCD_LOG_LEVEL=warn /etc/pebbledash/pebbledash.env
"$etcdctl" put k v2

# The member opens a directory that root has restored.
"$etcdctl" snapshot save /tmp/snapshot.db
systemctl stop pebbledash
rm -r /var/lib/pebbledash/data
pebbledash snapshot restore /tmp/snapshot.db --data-dir=/var/lib/pebbledash/data
systemctl start pebbledash
[[ $(value) == v2 ]]

# It also opens one from the package's etcdutl.
/usr/lib/pebbledash/etcd --version
systemctl stop pebbledash
rm -r /var/lib/pebbledash/data
/usr/lib/pebbledash/etcdutl snapshot restore /tmp/snapshot.db --data-dir=/var/lib/pebbledash/data
systemctl start pebbledash
[[ $(value) == v2 ]]

# Removing the package stops the member, and keeps the data.
remove
[[ $(systemctl is-active pebbledash-backup) != active ]]
not systemctl is-active pebbledash-mirror
not systemctl is-active pebbledash
not bash -c ': </dev/tcp/127.0.0.1/2379'
install "$newer"
systemctl enable --now pebbledash
[[ $(value) == v2 ]]
remove
if [[ $file == *.deb ]]; then
	dpkg --purge pebbledash
	[[ ! -e /etc/pebbledash/pebbledash.env ]]
fi
[[ -e /var/lib/pebbledash/data/member/VERSION ]]
[[ -e /var/lib/pebbledash-mirror/MIRROR ]]
