//go:build linux

package kube

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/route"
)

// layout describes the store's members, and how kube-apiserver reaches them.
type layout struct {
	name    string
	members int
	// plain turns off what production clusters have: mutual TLS, encrypted Secrets, and a prefix other than /registry.
	plain bool
	// hidesPrefix is set if the members get no --etcd-prefix, and must recognise the control plane.
	hidesPrefix bool
	// overrides is set if each resource in serverOverrides has its own client port.
	overrides bool
	// flags are additional flags for Pebbledash members. etcd does not get them.
	flags []string
	// longLogs keeps the raft logs of a cluster as long as they are by default.
	longLogs bool
	// defaultProgress keeps the members' default interval of progress notifications.
	defaultProgress bool
	// eventTTL overrides kube-apiserver's --event-ttl, unless it is zero.
	eventTTL time.Duration
	// beginsWithEtcd gives the members only etcd's flags, and leaves the control plane its default leader election.
	beginsWithEtcd bool
	// outlastsPause keeps the leaders' leases, despite beginsWithEtcd, through a restart of kube-apiserver on a busy machine.
	outlastsPause bool
	// runsInShort is set if this configuration is also tested under -short, with fewer subtests.
	runsInShort bool
}

var layouts = []layout{
	{name: "one member", members: 1},
	{name: "plain", members: 1, plain: true, runsInShort: true},
	{name: "three members", members: 3},
	{name: "overrides to one member", members: 1, overrides: true},
	{name: "overrides to three members", members: 3, overrides: true, runsInShort: true},
	// These limits make many requests wait in a queue. The responses may be slow, but must be correct.
	{name: "few seats", members: 1, flags: []string{"--max-requests-inflight=20", "--max-mutating-requests-inflight=10"}},
}

// serverOverrides lists the resources in kube-apiserver's --etcd-servers-overrides, with their raft groups.
var serverOverrides = []struct{ resource, group string }{
	{"/events", "events"},
	{"coordination.k8s.io/leases", "leases"},
	{"/pods", "pods"},
}

// The ports of the store's first member. Each further member's ports are portStep higher.
const (
	clientPort = 2379
	peerPort   = 2380
	groupPort  = 2479 // serverOverrides[i] uses groupPort+i
	portStep   = 10000
)

// storeMember is one member of the store.
type storeMember struct {
	name    string
	args    []string
	process *process // the most recently started process
}

// address returns the address of member i for one of the ports above.
func address(port, i int) string {
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(port+i*portStep))
}

// productionPrefix is the --etcd-prefix of all layouts but the plain one.
const productionPrefix = "/kubernetes.io"

func (c *cluster) prefix() string {
	if c.layout.plain {
		return route.DefaultEtcdPrefix
	}
	return productionPrefix
}

// encryptionFlag returns the flag that gives kube-apiserver or a command the key of the Secrets.
func (c *cluster) encryptionFlag() string {
	return "--encryption-provider-config=" + c.creds.path(encryptionFile)
}

func (c *cluster) scheme() string {
	if !c.layout.plain {
		return "https://"
	}
	return "http://"
}

// endpoints returns all members' URLs for a port.
func (c *cluster) endpoints(port int) []string {
	var urls []string
	for i := range c.layout.members {
		urls = append(urls, c.scheme()+address(port, i))
	}
	return urls
}

// storeFlags returns the flags that connect kube-apiserver to the store.
func (c *cluster) storeFlags() []string {
	flags := []string{"--etcd-servers=" + strings.Join(c.endpoints(clientPort), ",")}
	if c.layout.overrides {
		var all []string
		for i, o := range serverOverrides {
			all = append(all, o.resource+"#"+strings.Join(c.endpoints(groupPort+i), ";"))
		}
		flags = append(flags, "--etcd-servers-overrides="+strings.Join(all, ","))
	}
	if !c.layout.plain {
		flags = append(flags,
			"--etcd-prefix="+c.prefix(), c.encryptionFlag(),
			"--etcd-cafile="+c.creds.path("ca.crt"),
			"--etcd-certfile="+c.creds.path("server.crt"),
			"--etcd-keyfile="+c.creds.path("server.key"))
	}
	return flags
}

// makeStore builds the command line of each member, without starting it.
func (c *cluster) makeStore() {
	var initial []string
	for i, peer := range c.endpoints(peerPort) {
		initial = append(initial, fmt.Sprintf("m%d=%s", i+1, peer))
	}
	for i := range c.layout.members {
		m := &storeMember{name: fmt.Sprintf("m%d", i+1)}
		client := c.scheme() + address(clientPort, i)
		peer := c.scheme() + address(peerPort, i)
		listen := client
		if c.layout.overrides {
			// Add a client URL for each resource in --etcd-servers-overrides. Pebbledash ties each URL to a group. For
			// etcd, they are ordinary client URLs.
			for j, o := range serverOverrides {
				url := c.scheme() + address(groupPort+j, i)
				if targetIsEtcd() {
					listen += "," + url
				} else {
					m.args = append(m.args, "--group-listen-client-urls="+o.group+"="+url)
				}
			}
		}
		m.args = append(m.args,
			"--name="+m.name,
			"--data-dir="+filepath.Join(c.dir, m.name+".data"),
			"--listen-client-urls="+listen,
			"--advertise-client-urls="+client,
			"--listen-peer-urls="+peer,
			"--initial-advertise-peer-urls="+peer,
			"--initial-cluster="+strings.Join(initial, ","))
		if !c.layout.defaultProgress {
			m.args = append(m.args, "--watch-progress-notify-interval=5s")
		}
		if !c.layout.plain {
			for _, of := range []string{"", "peer-"} {
				m.args = append(m.args,
					"--"+of+"cert-file="+c.creds.path("server.crt"),
					"--"+of+"key-file="+c.creds.path("server.key"),
					"--"+of+"trusted-ca-file="+c.creds.path("ca.crt"),
					"--"+of+"client-cert-auth=true")
			}
		}
		if !targetIsEtcd() && !c.layout.beginsWithEtcd {
			if !c.layout.hidesPrefix {
				m.args = append(m.args, "--etcd-prefix="+c.prefix())
			}
			m.args = append(m.args, c.layout.flags...)
			// If there are several members, keep the raft logs short, so that a lagging member needs snapshots to catch
			// up. See testRestores.
			m.args = append(m.args, server.LogArgs(server.Pebbledash, c.layout.members > 1 && !c.layout.longLogs)...)
		}
		c.store = append(c.store, m)
	}
}

// startStore starts or restarts members, and returns how long they took to become ready.
func (c *cluster) startStore(t *testing.T, members ...*storeMember) time.Duration {
	t.Helper()
	began := now()
	from := make([]int64, len(members))
	for i, m := range members {
		if m.process != nil {
			from[i] = m.process.logSize(t)
		}
		m.process = startProcess(c.t, c.dir, "store-"+m.name, c.bin.store, m.args...)
	}
	for i, m := range members {
		m.process.waitLog(t, from[i], "ready to serve client requests", stepTimeout)
	}
	return now().Sub(began)
}

// storeTLS returns the TLS configuration for connections to the store, or nil if TLS is off.
func (c *cluster) storeTLS(t *testing.T) *tls.Config {
	t.Helper()
	if c.layout.plain {
		return nil
	}
	return c.creds.clientTLS(t)
}

// storeClient returns a client for the given endpoints, or for all members. It is closed when the test ends.
func (c *cluster) storeClient(t *testing.T, endpoints ...string) *clientv3.Client {
	t.Helper()
	if endpoints == nil {
		endpoints = c.endpoints(clientPort)
	}
	return etcdclient.New(t, clientv3.Config{TLS: c.storeTLS(t)}, endpoints...)
}

// leader returns the member that leads the store.
func (c *cluster) leader(t *testing.T) *storeMember {
	t.Helper()
	if len(c.store) == 1 {
		return c.store[0]
	}
	ctx, cancel := context.WithTimeout(t.Context(), stepTimeout)
	defer cancel()
	i, _, err := etcdclient.Connect(t, c.storeTLS(t), c.endpoints(clientPort)...).Leader(ctx)
	require.NoError(t, err)
	return c.store[i]
}
