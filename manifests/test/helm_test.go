package manifests

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/promql/promqltest"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

const chart = root + "/helm/pebbledash"

// helm runs the helm binary in PATH, or else the one that cmd/pebbledash/e2e/kube/install.sh has installed. If there
// is neither, it skips the test.
func helm(t *testing.T, stdin string, args ...string) (string, error) {
	t.Helper()
	program, err := exec.LookPath("helm")
	if err != nil {
		cache := cmp.Or(os.Getenv("PEBBLEDASH_CACHE"), filepath.Join(os.Getenv("HOME"), ".cache", "pebbledash"))
		if program, err = exec.LookPath(filepath.Join(cache, "tools/helm-4/bin/helm")); err != nil {
			t.Skip("there is no helm; cmd/pebbledash/e2e/kube/install.sh installs it")
		}
	}
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Stdin = strings.NewReader(stdin)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%w: %s%s", err, &stdout, &stderr)
	}
	return stdout.String(), nil
}

// render returns the objects of a release in the namespace pebbledash. The members get the variables of their
// ConfigMap as flags, unless they do not read it.
func render(t *testing.T, release, values string) *objects {
	t.Helper()
	out, err := helm(t, values, "template", release, chart, "--namespace=pebbledash", "--values=-")
	require.NoError(t, err)
	all, err := decode(strings.TrimPrefix(out, "---\n"))
	require.NoError(t, err)
	c := &all.pods[len(all.pods)-1].spec.Containers[0]
	if c.EnvFrom != nil {
		require.Equal(t, c.EnvFrom[0].ConfigMapRef.Name, all.configMaps[0].Name)
		for name, value := range all.configMaps[0].Data {
			c.Args = append(c.Args, strings.ToLower(strings.NewReplacer("ETCD_", "--", "_", "-").Replace(name))+"="+value)
		}
	}
	c.EnvFrom = nil
	all.configMaps = all.configMaps[1:]
	return all
}

// argsOf returns a container's arguments, with the variables expanded for the named pod.
func argsOf(c corev1.Container, pod string) []string {
	expand := strings.NewReplacer("$(POD_NAME)", pod, "$(NAMESPACE)", "pebbledash")
	var args []string
	for _, arg := range c.Args {
		args = append(args, expand.Replace(arg))
	}
	return args
}

// With its defaults the chart renders the same pods as manifests/statefulset.
func TestChartEqualsStatefulSet(t *testing.T) {
	plain, err := decode(read(t, root+"/statefulset/pebbledash.yaml"))
	require.NoError(t, err)
	all := render(t, "pebbledash", "")
	require.NoError(t, checkPod(t, all.pods[0]))
	require.NoError(t, checkServices(all.pods[0], all.services))
	require.NoError(t, checkCertificates(all))
	require.Len(t, all.budgets, 1)

	want := plain.pods[0]
	got := all.pods[0]
	for _, spec := range []*corev1.PodSpec{want.spec, got.spec} {
		c := &spec.Containers[0]
		differs := regexp.MustCompile("^--(initial-cluster-token|auto-join)=").MatchString
		c.Args = slices.Sorted(slices.Values(slices.DeleteFunc(argsOf(*c, "pebbledash-0"), differs)))
		c.Env = nil
		// Ignore the label selectors, because the chart sets more labels than the plain manifests do.
		apart := spec.Affinity.PodAntiAffinity
		apart.RequiredDuringSchedulingIgnoredDuringExecution[0].LabelSelector = nil
		apart.PreferredDuringSchedulingIgnoredDuringExecution[0].PodAffinityTerm.LabelSelector = nil
	}
	require.Equal(t, want.spec, got.spec)
	require.Equal(t, want.claims, got.claims)
}

func TestChartOfOneMember(t *testing.T) {
	all := render(t, "pebbledash", "{members: 1, tls: {source: secrets, secrets: {server: ours, peer: theirs}}}")
	require.NoError(t, checkPod(t, all.pods[0]))
	require.Empty(t, all.certificates)
	require.Empty(t, all.budgets, "it would block every drain")
	spec := all.pods[0].spec
	require.Equal(t, "ours", spec.Volumes[0].Secret.SecretName)
	require.Equal(t, "theirs", spec.Volumes[1].Secret.SecretName)
	require.Contains(t, spec.Containers[0].Args, "--initial-cluster=pebbledash-0=https://pebbledash-0.pebbledash.pebbledash.svc:2380")
}

// TestChartWithAllOptions renders the chart with as many options set as possible.
func TestChartWithAllOptions(t *testing.T) {
	all := render(t, "other", read(t, "testdata/everything.yaml"))
	require.Len(t, all.pods, 2)
	follow := all.pods[0]
	members := all.pods[1]
	require.NoError(t, checkPod(t, members))
	require.NoError(t, checkServices(members, all.services))
	require.NoError(t, checkCertificates(all))
	require.Error(t, checkServices(follow, all.services), "clients would be sent to the backup's pod")
	require.Contains(t, members.spec.Containers[0].Args, "--quota-backend-bytes=68719476736")

	restore := members.spec.InitContainers[0]
	require.Contains(t, restore.Args, "--at=12345678901")
	binary := program(t)
	for spec, c := range map[*corev1.PodSpec]corev1.Container{members.spec: restore, follow.spec: follow.spec.Containers[0]} {
		require.Equal(t, members.spec.Containers[0].SecurityContext, c.SecurityContext)
		require.Equal(t, "credentials", c.EnvFrom[0].SecretRef.Name)
		require.Equal(t, "bucket-writer", spec.ServiceAccountName)
		for _, m := range c.VolumeMounts {
			require.True(t, m.Name == "data" || slices.ContainsFunc(spec.Volumes, func(v corev1.Volume) bool { return v.Name == m.Name }), m.Name)
		}
		for _, arg := range c.Args {
			require.False(t, strings.HasPrefix(flagValue(arg), "/") && !mounted(c, flagValue(arg)), "%s is in no volume", arg)
		}
		// The command parses all flags before it shows its help.
		out, err := exec.CommandContext(t.Context(), binary, append(argsOf(c, "pebbledash-0"), "--help")...).CombinedOutput()
		require.NoError(t, err, "%s", out)
		require.Contains(t, string(out), "pebbledash backup "+c.Args[1])
	}

	require.Len(t, all.monitors, 2)
	var jobs []string
	for i, monitor := range all.monitors {
		require.Equal(t, all.pods[i].labels, monitor.Spec.Selector.MatchLabels)
		require.Equal(t, "main", monitor.Labels["prometheus"])
		endpoint := monitor.Spec.PodMetricsEndpoints[0]
		require.Contains(t, portNames(all.pods[i].spec.Containers[0]), *endpoint.Port)
		jobs = append(jobs, *endpoint.RelabelConfigs[0].Replacement)
	}
	require.Equal(t, []string{"store-backup", "store"}, jobs)
	rules, err := yaml.Marshal(all.rules[0].Spec)
	require.NoError(t, err)
	require.NoError(t, checkRules(t, string(rules)))
	selected := regexp.MustCompile(`job="([^"]*)"`).FindAllStringSubmatch(string(rules), -1)
	require.NotEmpty(t, selected)
	for _, job := range selected {
		require.Contains(t, jobs, job[1])
	}
	require.Equal(t, read(t, root+"/monitoring/dashboard.json"), all.configMaps[0].Data["pebbledash.json"])
}

// The chart's PebbledashBackupDown also fires for a follower that has never started. It has the label job, by which
// alerts are routed.
func TestChartAlertsWithoutFollower(t *testing.T) {
	var expr string
	for _, group := range render(t, "other", read(t, "testdata/everything.yaml")).rules[0].Spec.Groups {
		for _, rule := range group.Rules {
			if rule.Alert == "PebbledashBackupDown" {
				expr = rule.Expr.String()
			}
		}
	}
	promqltest.RunTest(t, fmt.Sprintf(`load 1m
	up{job="store-backup",instance="f1"} _ 0 0 stale
	up{job="store-backup",instance="f2"} _ _ 1 stale

eval range from 0 to 3m step 1m (%s) * 0 + 1
	{job="store-backup"} 1 1 _ 1
`, expr), promqltest.NewTestEngine(t, false, 0, 1000))
}

func TestChartRefusesInvalidValues(t *testing.T) {
	for values, want := range map[string]string{
		"{member: 1}":                                          "member",
		"{members: null}":                                      "members",
		"{members: 0}":                                         "members",
		"{storage: {quotaBytes: 8Gi}}":                         "quotaBytes",
		"{backup: {repository: /backups}}":                     "repository",
		"{tls: {source: secrets}}":                             "needs tls.secrets.",
		"{backup: {follow: {enabled: true}}}":                  "need backup.repository",
		"{restore: {id: a}}":                                   "restore.id needs",
		"{restore: {at: 5}}":                                   "need backup.repository",
		"{restore: {snapshot: {path: a}}}":                     "needs restore.snapshot.volume",
		"{restore: {at: 5, snapshot: {path: a}}}":              "set only one of them",
		"{restore: {at: now}, backup: {repository: 's3://b'}}": "so that all members restore the same moment",
		"{restore: {at: 5}, backup: {repository: 's3://b'}, clusterState: existing}": "set only one of them",

		"{mirror: {from: ['https://a']}}":                                                               "needs members=1",
		"{members: 1, mirror: {from: ['https://$(A)']}}":                                                "from",
		"{members: 1, mirror: {from: ['https://a']}, restore: {at: 5}, backup: {repository: 's3://b'}}": "set only one of them",
	} {
		_, err := helm(t, values, "template", chart, "--values=-")
		require.ErrorContains(t, err, want, values)
	}
}

// A drill restores from one repository, and follows into another.
func TestChartOfDrill(t *testing.T) {
	all := render(t, "pebbledash", `{restore: {at: 5, repository: 's3://b/production', encryptionKeySecret: complete},
  backup: {repository: 's3://b/drill', encryptionKeySecret: writer, follow: {enabled: true}}}`)
	follow := all.pods[0].spec
	members := all.pods[1].spec
	require.Contains(t, members.InitContainers[0].Args, "--repository=s3://b/production")
	require.Contains(t, follow.Containers[0].Args, "--repository=s3://b/drill")
	require.True(t, mounted(follow.Containers[0], "/tmp/scratch"))
	for name, spec := range map[string]*corev1.PodSpec{"complete": members, "writer": follow} {
		require.Equal(t, name, spec.Volumes[len(spec.Volumes)-1].Secret.SecretName)
	}
}

// The chart must accept null for restore.at, because that is how a value is unset in Helm.
func TestChartWithoutRestore(t *testing.T) {
	all := render(t, "pebbledash", "{restore: {at: null}, backup: {repository: 's3://b'}}")
	require.Empty(t, all.pods[0].spec.InitContainers)
}

// TestChartScales renders the chart for releases in various states. cmd/pebbledash/e2e/nodes runs the results.
func TestChartScales(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS(chart)))
	require.NoError(t, os.RemoveAll(dir+"/files")) // The symlinks in files/ are relative, so they dangle in the copy.
	file := dir + "/templates/members.yaml"
	// Helm has no cluster to query here, so take the release's state from a value.
	text := strings.Replace(read(t, file), `include "pebbledash.observed" . | fromYaml`, ".Values.global", 1)
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	const running = "members: 3, state: new, isMarked: true, serves: true"
	var pod *corev1.PodSpec
	for _, c := range []struct{ release, values, want, refusal string }{
		{"members: 0", "members: 3", "new post-install,post-upgrade pre-rollback", ""},
		{running, "members: 5", "existing pre-rollback", ""},
		{running, "members: 1", "existing pre-upgrade pre-rollback", ""},
		{"members: 3, state: existing", "members: 3", "existing pre-rollback", ""},
		{"members: 1, state: existing, claims: [data-pebbledash-1]", "members: 3", "existing pre-rollback", ""},
		{"members: 3, serves: true", "members: 4, clusterState: existing", "existing pre-rollback", ""},
		{"members: 3, serves: true", "members: 5", "", "older chart"},
		{"members: 3, serves: true", "members: 1, clusterState: existing", "", "older chart"},
		{"members: 1, state: new", "members: 3", "", "none is ready"},
		{"claims: [data-pebbledash-0]", "members: 3", "", "set clusterState=existing"},
		{running + ", claims: [data-pebbledash-4]", "members: 5", "", "left from a removed member"},
		{running, "members: 5, restore: {at: 5}, backup: {repository: 's3://b'}", "", "unset restore.at"},
		{running, "members: 1, mirror: {from: ['https://a']}", "", "cannot become one"},
		{"members: 1, serves: true, isMirror: true", "members: 3", "", "promote it"},
		{"members: 1, serves: true, isMirror: true", "members: 1, mirror: null", "existing pre-rollback", ""},
	} {
		values := fmt.Sprintf("{global: {isLive: true, %s}, %s}", c.release, c.values)
		out, err := helm(t, values, "template", "pebbledash", dir, "--values=-")
		if c.refusal != "" {
			require.ErrorContains(t, err, c.refusal, values)
			continue
		}
		require.NoError(t, err, values)
		all, err := decode(strings.TrimPrefix(out, "---\n"))
		require.NoError(t, err)
		got := all.configMaps[0].Data["ETCD_INITIAL_CLUSTER_STATE"]
		for _, job := range all.jobs {
			got += " " + job.Annotations["helm.sh/hook"]
		}
		require.Equal(t, c.want, got, values)
		pod = cmp.Or(pod, all.pods[0].spec)
		require.Equal(t, pod, all.pods[0].spec, "the pods would restart")
	}
}

// Every chart value has a comment and an entry in the schema. The schema has no other entries.
func TestChartValues(t *testing.T) {
	_, err := helm(t, "", "lint", "--strict", chart)
	require.NoError(t, err) // Helm has checked values.yaml against the schema.

	type schema struct{ Properties map[string]schema }
	var whole schema
	require.NoError(t, json.Unmarshal([]byte(read(t, chart+"/values.schema.json")), &whole))
	delete(whole.Properties, "global") // Helm adds this value when the chart is used as a subchart.
	text := read(t, chart+"/values.yaml")
	var values map[string]any
	require.NoError(t, yaml.Unmarshal([]byte(text), &values))
	var walk func(s schema, values map[string]any, indent string)
	walk = func(s schema, values map[string]any, indent string) {
		for name, inner := range s.Properties {
			require.Contains(t, values, name)
			if inner.Properties != nil {
				walk(inner, values[name].(map[string]any), indent+"  ")
				continue
			}
			require.Regexp(t, "\n"+indent+"# .*\n"+indent+name+":", text, "%s has no comment", name)
		}
	}
	walk(whole, values, "")
}
