//go:build linux

package main

import (
	"fmt"
	"path/filepath"
	"strings"
)

// The names of the stores in -store.
const (
	storePebbledash = "pebbledash"
	storeReleased   = "released"
	storeEtcd       = "etcd"
	storeMirrored   = "etcd+mirror"
	storeSplit      = "etcd-overrides"
	storeExternal   = "external"
)

// programOf maps each store's name to the program that its members run.
var programOf = map[string]string{
	storePebbledash: "pebbledash", storeReleased: "pebbledash-last", storeEtcd: "etcd", storeSplit: "etcd", storeExternal: "",
	storeMirrored: "etcd",
}

// splitResources have a cluster each in storeSplit, as they have a raft group each in Pebbledash. The members of these
// clusters are numbered after those of the main cluster. The n-th members of all clusters count as one machine: they
// are killed together, but each has its own disk.
var splitResources = [...]string{"/events", "coordination.k8s.io/leases", "/pods"}

// Member i listens on clientPort+i*portStep and peerPort+i*portStep. Fixed ports are safe, because the benchmark runs
// in its own network namespace.
const (
	clientPort    = 2379
	peerPort      = 2380
	operatorsPort = 2383
	portStep      = 100

	// maxMembers is the maximum number of members in all of a store's clusters.
	maxMembers = 3 * (1 + len(splitResources))
)

func memberName(i int) string { return fmt.Sprintf("m%d", i+1) }

func memberURL(port, i int) string { return fmt.Sprintf("https://127.0.0.1:%d", port+i*portStep) }

func operatorsAddress(i int) string {
	return strings.TrimPrefix(memberURL(operatorsPort, i), "https://")
}

// initialCluster returns the value of --initial-cluster for n members, from the given one on.
func initialCluster(first, n int) string {
	var initial []string
	for i := first; i < first+n; i++ {
		initial = append(initial, memberName(i)+"="+memberURL(peerPort, i))
	}
	return strings.Join(initial, ",")
}

// dataDir returns the data directory in a member's folder.
func dataDir(folder string) string { return filepath.Join(folder, "data") }

// member returns an unstarted process for the i-th server. The given flags are appended to its command line.
func (s *store) member(i int, extraArgs ...string) *child {
	name := memberName(i)
	folder := filepath.Join(s.dir, memberName(i))
	peer := memberURL(peerPort, i)
	if len(s.disks.folders) > 0 {
		folder = filepath.Join(s.disks.folders[i], name)
	}
	args := []string{
		"--name=" + name, "--data-dir=" + dataDir(folder),
		"--listen-client-urls=" + s.urls[i], "--advertise-client-urls=" + s.urls[i],
		"--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer,
		"--client-cert-auth", "--peer-client-cert-auth", "--quota-backend-bytes=8589934592",
		// kube-apiserver needs progress notifications. 5s is the interval that kubeadm uses.
		"--watch-progress-notify-interval=5s",
	}
	args = append(args, s.tlsArgs("--trusted-ca-file", "--cert-file", "--key-file")...)
	args = append(args, s.tlsArgs("--peer-trusted-ca-file", "--peer-cert-file", "--peer-key-file")...)
	if s.hasConsole {
		args = append(args, "--listen-operators-urls="+memberURL(operatorsPort, i), "--console",
			"--operators-kubeconfig="+s.ca.Path(operatorsKubeconfig+".kubeconfig"))
	}
	return &child{name: "store-" + name, binary: s.binaries[programOf[s.name]], dir: s.dir, data: folder, args: append(args, extraArgs...)}
}

// tlsArgs gives the named flags their files. The members and their clients share one certificate.
func (s *store) tlsArgs(caFlag, certFlag, keyFlag string) []string {
	return []string{caFlag + "=" + s.ca.Path("ca.crt"), certFlag + "=" + s.ca.Path("store.crt"), keyFlag + "=" + s.ca.Path("store.key")}
}

// apiserverArgs returns the flags with which kube-apiserver uses the store.
func (s *store) apiserverArgs() []string {
	args := append(s.tlsArgs("--etcd-cafile", "--etcd-certfile", "--etcd-keyfile"), "--etcd-servers="+strings.Join(s.urls[:s.machines], ","))
	if s.name != storeSplit {
		return args
	}
	var overrides []string
	for n, resource := range splitResources {
		overrides = append(overrides, resource+"#"+strings.Join(s.urls[(n+1)*s.machines:][:s.machines], ";"))
	}
	return append(args, "--etcd-servers-overrides="+strings.Join(overrides, ","))
}
