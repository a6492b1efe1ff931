//go:build linux

package kube

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"testing"
)

// image is never pulled, because the hollow nodes have a fake runtime.
const image = "example.invalid/web"

func (c *cluster) testDeployments(t *testing.T) {
	c.bin.skipWithoutNodes(t)
	c.beginSubtest(t)
	c.kubectl(t, "create", "deployment", "web", "-n", nsSession, "--image="+image+":1", "--replicas=3")
	c.wantRollout(t, 3, image+":1")
	c.scale(t, "10")
	c.wantRollout(t, 10, image+":1")
	c.kubectl(t, "set", "image", "deployment/web", "-n", nsSession, "web="+image+":2")
	c.wantRollout(t, 10, image+":2")
	c.scale(t, "2")
	c.wantRollout(t, 2, image+":2")
	c.kubectl(t, "rollout", "undo", "deployment/web", "-n", nsSession)
	c.wantRollout(t, 2, image+":1")
}

// testDeploymentsAfterKill checks that controllers, scheduler and nodes still see each other's changes.
func (c *cluster) testDeploymentsAfterKill(t *testing.T) {
	c.bin.skipWithoutNodes(t)
	c.beginSubtest(t)
	c.wantRollout(t, 2, image+":1")
	c.scale(t, "6")
	c.wantRollout(t, 6, image+":1")
	c.kubectl(t, "set", "image", "deployment/web", "-n", nsSession, "web="+image+":3")
	c.wantRollout(t, 6, image+":3")
}

func (c *cluster) scale(t *testing.T, replicas string) {
	t.Helper()
	c.kubectl(t, "scale", "deployment/web", "-n", nsSession, "--replicas="+replicas)
}

// wantRollout waits until the deployment has the given number of running pods with the given image.
func (c *cluster) wantRollout(t *testing.T, replicas int, image string) {
	t.Helper()
	c.kubectl(t, "rollout", "status", "deployment/web", "-n", nsSession, "--timeout=90s")
	c.kubectl(t, "wait", "-n", nsSession, "deployment/web", "--timeout=90s",
		"--for=jsonpath={.status.availableReplicas}="+strconv.Itoa(replicas))
	// A hollow node reports pods as ready before they run, so check the pods too.
	want := make([]string, replicas)
	for i := range want {
		want[i] = image + " Running"
	}
	var got []string
	defer func() { t.Logf("pods: %q", got) }()
	waitFor(t, fmt.Sprintf("%d running pods of %s", replicas, image), func() bool {
		got = c.pods(t, "app=web")
		return slices.Equal(got, want)
	})
	c.report.verified.Add(int64(len(got)))
}

// pods returns the image and phase of each matching pod that is not terminating.
func (c *cluster) pods(t *testing.T, selector string) []string {
	t.Helper()
	return c.podsIn(t, nsSession, selector)
}

func (c *cluster) podsIn(t *testing.T, namespace, selector string) []string {
	t.Helper()
	list, err := c.api.get(t.Context(), "/api/v1/namespaces/"+namespace+"/pods", "labelSelector", selector)
	if err != nil {
		t.Fatal(err)
	}
	var pods []string
	for _, o := range list.Items {
		var spec struct {
			Containers []struct{ Image string }
		}
		var status struct{ Phase string }
		if err := errors.Join(json.Unmarshal(o.Spec, &spec), json.Unmarshal(o.Status, &status)); err != nil {
			t.Fatal(err)
		}
		if o.Metadata.DeletionTimestamp == "" {
			pods = append(pods, spec.Containers[0].Image+" "+status.Phase)
		}
	}
	return pods
}

// selfCompletingJob is a Job that completes on hollow nodes, where containers never exit by themselves. Its postStart
// hook fails on purpose. The node then stops the container, and the fake runtime reports exit code 0.
const selfCompletingJob = `
apiVersion: batch/v1
kind: Job
metadata: {name: quarry, namespace: ` + nsSession + `}
spec:
  completions: 4
  parallelism: 2
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: work
        image: ` + image + `:1
        lifecycle: {postStart: {httpGet: {host: 127.0.0.1, port: 1, path: /}}}
`

func (c *cluster) testJobs(t *testing.T) {
	c.bin.skipWithoutNodes(t)
	c.beginSubtest(t)
	c.kubectlIn(t, selfCompletingJob, "create", "-f", "-")
	c.kubectl(t, "wait", "--for=condition=Complete", "job/quarry", "-n", nsSession, "--timeout=90s")
	if got := c.kubectl(t, "get", "job", "quarry", "-n", nsSession, "-o", "jsonpath={.status.succeeded}"); got != "4" {
		t.Fatalf("%s pods of the job succeeded, want 4", got)
	}
	// Deleting the Job must delete its pods.
	c.kubectl(t, "delete", "job", "quarry", "-n", nsSession, "--cascade=foreground", "--timeout=90s")
	if out := c.kubectl(t, "get", "pods", "-n", nsSession, "-l", "job-name=quarry", "-o", "name"); out != "" {
		t.Fatalf("pods outlived their job:\n%s", out)
	}
	c.report.verified.Add(5)
}
