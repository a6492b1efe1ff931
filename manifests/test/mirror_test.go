package manifests

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

// checkMirrorPod checks the static pod of a mirror, which must share nothing with kubeadm's pod for etcd.
// cmd/pebbledash/e2e/nodes runs it below a kubelet.
func checkMirrorPod(t *testing.T, content string) error {
	t.Helper()
	var mirror, etcd corev1.Pod
	if err := errors.Join(checkObjects(t, content), yaml.Unmarshal([]byte(content), &mirror),
		yaml.Unmarshal([]byte(read(t, root+"/kubeadm/etcd.yaml")), &etcd)); err != nil {
		return err
	}
	if strings.HasPrefix(mirror.Name, etcd.Name) || len(mirror.Annotations) > 0 {
		return errors.New("kubeadm may take the pod for etcd's")
	}
	for label := range mirror.Labels {
		if etcd.Labels[label] != "" {
			return fmt.Errorf("kubeadm selects pods by the label %s", label)
		}
	}
	c := mirror.Spec.Containers[0]
	if found := regexp.MustCompile(`:23\d\d|\$`).FindString(strings.Join(c.Command, " ")); found != "" {
		return fmt.Errorf("%q is a port of etcd, or a variable", found)
	}
	for i, volume := range mirror.Spec.Volumes {
		isEtcds := slices.ContainsFunc(etcd.Spec.Volumes, func(v corev1.Volume) bool { return v.HostPath.Path == volume.HostPath.Path })
		if isEtcds && !c.VolumeMounts[i].ReadOnly {
			return fmt.Errorf("the mirror can write to %s", volume.HostPath.Path)
		}
	}
	return nil
}

// checkMirrorEnv checks the env file of a mirror, with the variables that it has commented out.
// cmd/pebbledash/e2e/operations runs it.
func checkMirrorEnv(t *testing.T, content string) error {
	t.Helper()
	const prefix = "PEBBLEDASH_MIRROR_"
	args := []string{"mirror"}
	for _, line := range lines(strings.ReplaceAll(content, "\n#"+prefix, "\n"+prefix)) {
		rest, ok := strings.CutPrefix(line, prefix)
		if !ok {
			return fmt.Errorf("the mirror ignores %s", line)
		}
		name, value, _ := strings.Cut(rest, "=")
		args = append(args, "--"+strings.ToLower(strings.ReplaceAll(name, "_", "-"))+"="+value)
	}
	_, err := commandHelp(t, args...)
	return err
}

func TestChartOfMirror(t *testing.T) {
	all := render(t, "pebbledash", `{members: 1, mirror: {from: ["https://a:2379", "https://b:2379"], caSecret: ca, certSecret: client, userSecret: user}}`)
	require.NoError(t, checkPod(t, all.pods[0]))
	require.NoError(t, checkServices(all.pods[0], all.services))
	spec := all.pods[0].spec
	c := spec.Containers[0]
	require.Equal(t, []string{"mirror", "--from=https://a:2379,https://b:2379"}, c.Args[:2])
	require.NotContains(t, strings.Join(c.Args, " "), "--quota-backend-bytes")
	require.Equal(t, "ca", spec.Volumes[3].Secret.SecretName)
	require.Equal(t, "client", spec.Volumes[4].Secret.SecretName)

	// Kubernetes expands only the variables that come earlier in the list.
	user := c.Env[len(c.Env)-1]
	require.Equal(t, "PEBBLEDASH_MIRROR_FROM_USER", user.Name)
	require.Equal(t, "user/username:user/password", envRefPattern.ReplaceAllStringFunc(user.Value, func(use string) string {
		from := c.Env[slices.IndexFunc(c.Env, func(e corev1.EnvVar) bool { return use == "$("+e.Name+")" })].ValueFrom.SecretKeyRef
		return from.Name + "/" + from.Key
	}))
}

// TestAlertsOfMirror runs the chart's pod as a mirror, and evaluates all rules on its real metrics. None may fire
// after the first copy and further changes. docs/mirror.md must list the mirror's own metrics.
func TestAlertsOfMirror(t *testing.T) {
	n := newNode(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*testTimeout)
	defer cancel()
	endpoint := server.Run(t, server.Config{Binary: n.binary}).Endpoint()
	source, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, source.Close()) })
	write := func() (revision int64) {
		for i := range 100 {
			answer, err := source.Put(ctx, fmt.Sprint("/registry/pods/default/", i), "")
			require.NoError(t, err)
			revision = answer.Header.Revision
		}
		return revision
	}
	_, err = source.Compact(ctx, write())
	require.NoError(t, err)

	all := render(t, "pebbledash", fmt.Sprintf("{members: 1, mirror: {from: [%q]}}", endpoint))
	n.issue(all)
	n.start(all)
	mirror := n.connect(0)
	revision := write()
	var metrics string
	require.Eventually(t, func() bool {
		answer, err := mirror.Get(ctx, "k")
		if err != nil || answer.Header.Revision < revision {
			return false
		}
		var status int
		status, metrics, err = server.Get(ctx, nil, "http://"+n.network+"10:2381/metrics")
		return err == nil && status == http.StatusOK && strings.Contains(metrics, "\npebbledash_mirror_in_step 1\n")
	}, testTimeout, 100*time.Millisecond)

	var listed []string
	for _, row := range regexp.MustCompile(`(?m)^\| (pebbledash_\w+) \| (\w+)`).FindAllStringSubmatch(read(t, root+"/../docs/mirror.md"), -1) {
		listed = append(listed, "# TYPE "+row[1]+" "+row[2])
	}
	exported := regexp.MustCompile(`# TYPE pebbledash_mirror_.*`).FindAllString(metrics, -1)
	require.ElementsMatch(t, exported, listed)

	// The counters begin at 0 ten minutes before the evaluation.
	series := "load 1m\n\t" + `up{job="pebbledash",instance="m1"} 1x60`
	for _, sample := range regexp.MustCompile(`(?m)^(\w+)\{?(.*?)\}? (\S+)$`).FindAllStringSubmatch(metrics, -1) {
		values := sample[3] + "x60"
		if strings.HasSuffix(sample[1], "_total") {
			values = "0x50 " + sample[3] + "x9"
		}
		series += fmt.Sprintf("\n\t%s{job=\"pebbledash\",instance=\"m1\",%s} %s", sample[1], sample[2], values)
	}
	alerts, records := readRules(t)
	for name := range alerts {
		for record, expr := range records {
			alerts[name] = strings.ReplaceAll(alerts[name], record, "("+expr+")")
		}
	}
	// These depend on the machine's disk and processors.
	for _, name := range []string{"SlowFsync", "SlowDisk", "RequestsWait"} {
		delete(alerts, "Pebbledash"+name)
	}
	require.Empty(t, firingAlerts(t, alerts, series))
}
