//go:build linux

package kube

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	nsShop = "shop"
	// viewer is the name of a user with read-only permissions.
	viewer = "viewer"
)

// testHistory checks that the README's commands can show and restore changed and deleted objects, even after a
// compaction.
func testHistory(t *testing.T, dir string, b binaries) {
	t.Helper()
	c := startCluster(t, layout{members: 1, hidesPrefix: true}, dir, b, &report{})
	defer c.stop(t)

	c.kubectl(t, "create", "namespace", nsShop)
	in := func(args ...string) string { return c.kubectl(t, append([]string{"-n", nsShop}, args...)...) }
	in("create", "deployment", "web", "--image="+image+":1", "--replicas=2")
	in("create", "configmap", "settings", "--from-literal=colour=red")
	in("create", "secret", "generic", "password", "--from-literal=p=hidden")
	in("create", "service", "clusterip", "web", "--tcp=80")
	in("create", "job", "pay", "--image="+image+":1")
	c.wantShop(t)
	good := "--at=" + formatRevision(c.revisionNow(t))

	// Start by undoing changes to objects that still exist.
	change := func() {
		in("scale", "deployment", "web", "--replicas=5")
		in("set", "image", "deployment/web", "web="+image+":2")
		in("patch", "configmap", "settings", "-p", `{"data":{"colour":"green","size":"large"}}`)
	}
	change()
	asked, err := c.tryHistory(t, "n\n", "apply", "deployments,configmaps", "-n", nsShop, good)
	if err == nil || !strings.Contains(err.Error(), "Create 0 objects and change 2 at "+apiURL) || !strings.Contains(asked, "-  size: large\n") {
		t.Errorf("unexpected confirmation prompt: %v\n%s", err, asked)
	}
	if got := in("get", "configmap", "settings", "-o", "jsonpath={.data}"); got != `{"colour":"green","size":"large"}` {
		t.Errorf("the undo was declined, but the config map changed to %s", got)
	}
	c.history(t, "apply", "deployments,configmaps", "-n", nsShop, good, "--yes")
	c.wantShop(t)
	if got := c.history(t, "apply", "-n", nsShop, good, "--yes"); got != "Nothing differs.\n" {
		t.Errorf("the object was not restored:\n%s", got)
	}

	// Then delete the whole namespace, and start the undo before the deletion has finished.
	changed := formatRevision(c.revisionNow(t))
	change()
	c.kubectl(t, "delete", "namespace", nsShop, "--wait=false")
	c.history(t, "apply", "namespaces/"+nsShop, good, "--yes")
	c.kubectl(t, "delete", "namespace", nsShop)
	gone := c.revisionNow(t)
	t.Run("no harm", c.testUndoDoesNoHarm) // runs here, to overlap with the wait for compactions
	store := c.storeClient(t)
	poll(t, 2*stepTimeout, "two compactions", func(ctx context.Context) bool {
		_, err := store.Get(ctx, "k", clientv3.WithRev(gone))
		return errors.Is(err, rpctypes.ErrCompacted)
	})
	for _, want := range []string{" created", "kubectl(scale)", "spec.replicas: 2 → 5", "kubectl-set", "web:1 → " + image + ":2", " deleted"} {
		if got := c.history(t, "versions", "deployments/web", "-n", nsShop); !strings.Contains(got, want) {
			t.Errorf("the versions of the deployment lack %q:\n%s", want, got)
		}
	}
	from := "--from=" + changed
	if got := c.history(t, "changes", "-n", nsShop, from); !strings.Contains(got, "data.colour: red → green") || strings.Contains(got, "hidden") {
		t.Errorf("the changes are wrong:\n%s", got)
	}
	if got := c.history(t, "diff", "configmaps/settings", "-n", nsShop, from); !strings.Contains(got, "-  colour: red\n") {
		t.Errorf("the difference is wrong:\n%s", got)
	}
	_, err = c.tryHistory(t, "", "apply", "-n", nsShop, good, "--yes", "--encryption-provider-config=")
	require.ErrorContains(t, err, "nothing was changed, because some objects cannot be decrypted")
	if got := c.history(t, "apply", "-n", nsShop, good, "--yes"); strings.Count(got, " created\n") != 5 {
		t.Errorf("want 5 objects created, without the Job:\n%s", got)
	}
	c.wantShop(t)
	if got := in("get", "secret", "password", "-o", "jsonpath={.data.p}"); got != "aGlkZGVu" {
		t.Errorf("the restored secret has the value %s", got)
	}

	c.testHistoryByKubeconfig(t, changed, good)

	// kubectl must accept the manifests that "history manifests" prints. Apply them to another namespace.
	manifests := c.history(t, "manifests", "-n", nsShop, good)
	manifests = strings.NewReplacer("name: "+nsShop+"\n", "name: copy\n", "namespace: "+nsShop+"\n", "namespace: copy\n").Replace(manifests)
	for _, want := range []string{" created\n", " unchanged\n"} {
		applied := c.kubectlIn(t, manifests, "apply", "-f", "-")
		if n := strings.Count(applied, want); n != 6 || strings.Count(applied, "\n") != n {
			t.Errorf("applied, want 6 times %q:\n%s", want, applied)
		}
	}
	c.check(t)
}

// testHistoryByKubeconfig reads the history through kube-apiserver: as the administrator, and as a user who may view
// the namespace nsShop but not its Secrets.
func (c *cluster) testHistoryByKubeconfig(t *testing.T, changed, good string) {
	t.Helper()
	c.installOperators(t)
	c.kubectl(t, "-n", nsShop, "create", "rolebinding", "viewer", "--clusterrole=view", "--user="+viewer)
	as := "--kubeconfig=" + c.creds.kubeconfig(t, viewer, apiURL, c.viewerToken)
	var out string
	var err error
	poll(t, stepTimeout, "the viewer's permissions to take effect", func(context.Context) bool {
		out, err = c.runHistory(t, "", "changes", "-n", nsShop, "--from="+changed, as)
		return err == nil
	})
	// The colour was changed in the namespace that was deleted. A right in the new one does not reach back to that.
	if strings.Contains(out, "green") || !strings.Contains(out, "deployments/shop/web") || strings.Contains(out, "secrets/") {
		t.Errorf("the viewer sees:\n%s", out)
	}
	for _, secret := range [][]string{
		{"versions", "secrets/password", "-n", nsShop, as},
		{"manifests", "secrets", "-n", nsShop, good, as},
		{"changes", "configmaps", "-n", "kube-system", as},
		{"changes", "-A", as},
	} {
		if out, err := c.runHistory(t, "", secret...); err == nil || !strings.Contains(err.Error(), "forbidden") {
			t.Errorf("%s: got %v, want a forbidden error; output:\n%s", secret, err, out)
		}
	}
	found, err := exec.CommandContext(t.Context(), c.bin.store, "find", "-n", nsShop, as).CombinedOutput()
	if err != nil || !strings.Contains(string(found), "configmaps/settings") || strings.Contains(string(found), "secrets/") {
		t.Errorf("find as the viewer: error %v, want config maps and no secrets:\n%s", err, found)
	}
	c.wantKubectlError(t, "forbidden", "", "get", "objectversions", "-n", nsShop, "--field-selector=resource=secrets", "--as="+viewer)
	if out := c.kubectl(t, "get", "objectversions", "-n", nsShop, "--field-selector=resource=secrets", "-o", "yaml"); !strings.Contains(out, "encrypted by kube-apiserver (aesgcm") {
		t.Errorf("the administrator does not see the secret:\n%s", out)
	}

	// The undo also works when it is given only a kubeconfig, and not the store's address.
	c.kubectl(t, "-n", nsShop, "delete", "deployment,configmap,secret", "--all")
	if out, err := c.runHistory(t, "", "apply", "-n", nsShop, good, "--yes", "--kubeconfig="+c.kubeconfig); err != nil {
		t.Errorf("%v:\n%s", err, out)
	}
	c.wantShop(t)
}

// wantShop waits until the pods and the config map in the namespace nsShop are in their original state.
func (c *cluster) wantShop(t *testing.T) {
	t.Helper()
	want := []string{image + ":1 Running", image + ":1 Running"}
	var got []string
	waitFor(t, "the shop's pods", func() bool {
		got = c.podsIn(t, nsShop, "app=web")
		return slices.Equal(got, want)
	})
	settings := c.kubectl(t, "-n", nsShop, "get", "configmap", "settings", "-o", "jsonpath={.data}")
	if settings != `{"colour":"red"}` {
		t.Errorf("the shop's settings are %s", settings)
	}
}

func (c *cluster) revisionNow(t *testing.T) int64 {
	t.Helper()
	r, err := c.storeClient(t).Get(t.Context(), "k")
	if err != nil {
		t.Fatal(err)
	}
	return r.Header.Revision
}

func formatRevision(revision int64) string { return strconv.FormatInt(revision, 10) }

// history runs "pebbledash history".
func (c *cluster) history(t *testing.T, args ...string) string {
	t.Helper()
	out, err := c.tryHistory(t, "", args...)
	if err != nil {
		t.Fatalf("history %s: %v", strings.Join(args, " "), err)
	}
	return out
}

// tryHistory is like history, but returns an error, which includes the command's standard error.
func (c *cluster) tryHistory(t *testing.T, stdin string, args ...string) (string, error) {
	t.Helper()
	return c.runHistory(t, stdin, append(args, c.memberFlags(0)...)...)
}

// memberFlags returns the flags that connect a command to member i.
func (c *cluster) memberFlags(i int) []string {
	flags := []string{"--endpoints=" + c.endpoints(clientPort)[i]}
	if !c.layout.plain {
		flags = append(flags, "--cacert="+c.creds.path("ca.crt"), "--cert="+c.creds.path("server.crt"), "--key="+c.creds.path("server.key"))
	}
	return flags
}

func (c *cluster) runHistory(t *testing.T, stdin string, args ...string) (string, error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), c.bin.store, slices.Concat([]string{"history", args[0], c.encryptionFlag()}, args[1:])...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+c.kubeconfig)
	cmd.Stdin = strings.NewReader(stdin)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%w: %s", err, stderr.String())
	}
	return string(out), err
}
