//go:build linux

package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/pkg/testing/tcpproxy"
)

// serveUser opens the cluster to the user until ctx is done, and measures what the store costs meanwhile.
func (t *turn) serveUser(ctx context.Context) (err error) {
	c := t.cluster
	// The user's first pod needs the default service account.
	if err := t.load.waitServiceAccount(ctx, "default"); err != nil {
		return err
	}
	if c.store.hasConsole {
		t.showStatus("the operators' API")
		if err := c.serveOperators(ctx); err != nil {
			return err
		}
	}
	go bindClaims(ctx, newClient(c, t.callStats))
	if t.before, err = t.read(ctx); err != nil {
		return err
	}
	go func() {
		// The watcher returns early only if it cannot list the pods.
		for api := newClient(c, t.callStats); ctx.Err() == nil; pause(ctx, time.Second) {
			_ = t.load.watch.run(ctx, api)
		}
	}()
	text, err := t.open(ctx)
	if err != nil {
		return err
	}
	k := &keeper{store: c.store, out: os.Stdout}
	if t.plan.owner >= 0 {
		k.sudo = "sudo "
	}
	t.showStatus("")
	fmt.Print(text, k.instructions(), endText)
	if err := t.keepMembers(ctx, k); err != nil {
		return err
	}
	t.showStatus("reading the store's cost") // kube-apiserver's metrics take 20 s while the store is down.
	defer t.showStatus("")
	finalCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
	defer cancel()
	after, err := t.read(finalCtx)
	if err != nil {
		return err
	}
	return t.recordDeltas(t.before, after)
}

// keepMembers runs the keeper until ctx is done. It fails if a program exits that is no member.
func (t *turn) keepMembers(ctx context.Context, k *keeper) error {
	for isLast := false; !isLast; {
		isLast = !pause(ctx, time.Second) // The last check finds a member that has exited just before Ctrl-C.
		if err := t.cluster.alive(); err != nil {
			return err
		}
		hasStarted, err := k.check(time.Now())
		if err != nil {
			return err
		}
		if hasStarted && t.plan.usesKwok() {
			// Only for a while, because the lists of pods would add to the store's cost.
			go func() {
				waking, cancel := context.WithTimeout(ctx, 6*leaseInterval)
				defer cancel()
				wakeStuckPods(waking, t.load.client(0))
			}()
		}
	}
	return nil
}

const (
	welcomeText = `Kubernetes runs on %s, with %d simulated nodes.

  kubeconfig  %s
%s
In another terminal:

  . %s
  kubectl get nodes
  kubectl create namespace shop
  kubectl create deployment web -n shop --image=nginx --replicas=20
%s`
	endText       = "\nPress Ctrl-C here to see what the store has cost. That also deletes the cluster.\n"
	operatorsText = "  kubectl get clustermembers,raftgroups,storedresources\n"
	// The wait for the rollout lets the mirror receive the deployment before the moment of the undo.
	mirrorText = `  kubectl rollout status deployment web -n shop
  pebbledash mirror status
`
	undoText = `  before=$(date -u +%FT%T.%NZ)
  kubectl delete namespace shop
  pebbledash history apply -n shop --at=$before --encryption-provider-config="$ENCRYPTION_CONFIG"
`
)

// open serves the plan's listeners, and writes the user's files. It returns the instructions for the user.
func (t *turn) open(ctx context.Context) (string, error) {
	c := t.cluster
	l := t.plan.listeners
	go tcpproxy.Serve(l.api, func() string { return apiURL })
	kubeconfig, err := c.creds.Kubeconfig("admin", "https://"+l.api.Addr().String(), c.token)
	if err != nil {
		return "", err
	}
	env := export("KUBECONFIG", kubeconfig) + export("ENCRYPTION_CONFIG", c.encryptionFile())
	// kubectl is usually beside kube-apiserver.
	env += addToPath(filepath.Dir(t.plan.binaries["kube-apiserver"]))
	if c.store.name != storeExternal {
		go tcpproxy.Serve(l.store, func() string { return c.store.urls[c.store.healthyMember(ctx)] })
		env += export("ETCDCTL_ENDPOINTS", "https://"+l.store.Addr().String()) + export("ETCDCTL_CACERT", c.creds.Path("ca.crt")) +
			export("ETCDCTL_CERT", c.creds.Path("store.crt")) + export("ETCDCTL_KEY", c.creds.Path("store.key"))
	}
	var console, undo string
	if c.store.hasConsole || c.mirror != nil {
		operators := anyOperatorsAddress()
		command := shellQuote(t.plan.binaries[storePebbledash])
		undo = operatorsText + undoText
		if c.mirror != nil {
			go tcpproxy.Serve(l.mirror, mirrorURL)
			operators = operatorsAddress(mirrorIndex)
			// etcdctl still talks to etcd.
			command = "ETCDCTL_ENDPOINTS=https://" + l.mirror.Addr().String() + " " + command
			undo = mirrorText + undoText
		}
		config, err := c.creds.Client("console")
		if err != nil {
			return "", err
		}
		host := l.console.Addr().String()
		server := &http.Server{Handler: consoleProxy(host, operators, config), ReadHeaderTimeout: callTimeout}
		go func() { _ = server.Serve(l.console) }() // It serves until this process ends.
		console = "  console     http://" + host + consolePath + "\n"
		env += fmt.Sprintf("pebbledash() { %s \"$@\"; }\n", command)
	}
	envFile := filepath.Join(t.plan.dir, "env")
	if err := os.WriteFile(envFile, []byte(env), 0o600); err != nil {
		return "", err
	}
	return fmt.Sprintf(welcomeText, c.store.name, t.plan.nodes, kubeconfig, console, shellQuote(envFile), undo), t.plan.handOver(t.plan.dir)
}

func export(name, value string) string { return "export " + name + "=" + shellQuote(value) + "\n" }

func addToPath(dir string) string { return "export PATH=" + shellQuote(dir) + ":\"$PATH\"\n" }

func shellQuote(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }
