package manifests

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const root = ".."

// kind describes one kind of manifest file: how to check it, and which mutations the check must detect.
type kind struct {
	// match is a glob pattern, relative to manifests/.
	match string
	check func(t *testing.T, content string) error
	// mutations holds (old, new) pairs of strings, like the arguments of strings.NewReplacer. Each pair is tried
	// separately on every matching file that contains the old string.
	mutations []string
}

var kinds = []kind{
	{"kubeadm/etcd.yaml", checkObjects, []string{
		"livenessProbe:", "livenesProbe:", "--peer-key-file=", "--peer-keyfile=", "hostNetwork: true", "hostNetwork: maybe",
		"containerPort: 2381", "containerPort: 2382", "apiVersion: v1", "apiVersion: v9", "name: etcd-certs\n  h", "name: etcd-cert\n  h",
	}},
	{"kubeadm/mirror.yaml", checkMirrorPod, []string{
		"--listen-peer-urls=", "--listen-peers-urls=", "containerPort: 2481", "containerPort: 2482", "  name: pebbledash-mirror\n", "  name: etcd-mirror\n",
		"app.kubernetes.io/name: pebbledash-mirror", "component: etcd", "app.kubernetes.io/name: pebbledash-mirror", "tier: control-plane",
		"{path: /var/lib/pebbledash-mirror,", "{path: /var/lib/etcd,", ", readOnly: true", "", "10.0.0.1:2480", "10.0.0.1:2380", "--name=mirror", "--name=$(NODE)",
	}},
	{"mirror/*.service", checkUnit, []string{"StateDirectory=", "StateDirectories=", "ExecStart=pebbledash mirror", "ExecStart=pebbledash mirrors"}},
	{"mirror/*.env", checkMirrorEnv, []string{"_FROM_CACERT=", "_FROM_CA=", "\nPEBBLEDASH_MIRROR_NAME=", "\nETCD_NAME=", "CLIENT_CERT_AUTH=true", "CLIENT_CERT_AUTH=yes"}},
	{"statefulset/*.yaml", checkObjects, []string{
		"volumeClaimTemplates:", "volumeClaimTemplate:", "maxUnavailable:", "maxUnavailble:", "--initial-cluster-state=new", "--initial-cluster-state=old",
		"--quota-backend-bytes=8", "--quota-backend-bytes=x8", "$(POD_NAME)", "$(PODNAME)", "runAsNonRoot:", "runAsNotRoot:", "storage: 20Gi", "storage: 20Go",
		"path: /readyz, port: metrics", "path: /readyz, port: metric", "mountPath: /etc/pebbledash/peer", "mountPath: /etc/pebbledash/peers",
		"dnsNames:", "dnsName:", "renewBefore: 720h", "renewBefore: 720d", "secretName: pebbledash-peer\n", "secretName: pebbledash-peers\n",
		"pebbledash-2.pebbledash.pebbledash.svc", "pebbledash-2.pebbledash.svc", "{name: pebbledash-peer-ca,", "{name: pebbledash-peers-ca,",
		"topologyKey:", "topologyKeys:", "serviceName: pebbledash", "serviceName: pebble", "port: 2380, targetPort: peer", "port: 2380, targetPort: peers",
	}},
	{"kube-apiserver/overrides.pebbledash.flags", checkFlags, []string{"--group-listen-client-urls", "--group-listen-urls", "=events=", "=event=", "--client-cert-auth=true", "--client-cert-auth=yes"}},
	{"kube-apiserver/one-endpoint.flags", checkServerFlags, []string{"--etcd-cafile", "--etcd-ca-file", "--etcd-servers=", "--etcd-server="}},
	{"kube-apiserver/overrides.flags", checkServerFlags, []string{"--etcd-cafile", "--etcd-ca-file", "--etcd-servers-overrides=", "--etcd-server-overrides=", "coordination.k8s.io/leases#", "leases.coordination.k8s.io#", ";https://10.0.0.2:2479", "|https://10.0.0.2:2479"}},
	{"audit/*.flags", checkServerFlags, []string{"--audit-policy-file", "--audit-policy"}},
	{"audit/policy.yaml", checkAuditPolicy, []string{"level: Metadata", "level: Meta", "userGroups:", "groups:"}},
	{"audit/webhook.kubeconfig", checkAuditKubeconfig, []string{"client-key:", "client-keyfile:", "2383/audit", "2383"}},
	{"operators/*.yaml", checkObjects, []string{
		"versionPriority:", "versionPriorities:", "name: v1alpha1.", "name: v1.", "addressType:", "addressTypes:", "caBundle: Q0E=", "caBundle: a certificate",
		"verbs:", "verb:",
	}},
	{"systemd/*.env", checkEnv, []string{"ETCD_PEER_KEY_FILE", "ETCD_PEER_KEYFILE", "ETCD_CLIENT_CERT_AUTH=true", "ETCD_CLIENT_CERT_AUTH=yes", "InitialCorruptCheck", "InitialCorruptChecks", "m3=https", "m4=https"}},
	{"systemd/*.service", checkUnit, []string{"ProtectHome=", "ProtectHomes=", "Type=notify", "Type=notified", "[Install]", "[Instal]", "SystemCallFilter=@system-service", "SystemCallFilter=@system-services", "MemoryDenyWriteExecute=yes", "MemoryDenyWriteExecute=maybe"}},
	{"backup/*.service", checkUnit, []string{"ReadWritePaths=", "ReadWritePath=", "backup follow", "backup follows"}},
	{"backup/*.yaml", checkFollower, []string{"--s3-endpoint=", "--s3-endpoints=", "secretKeyRef:", "secretRef:", "containerPort: 2384", "containerPort: 2385", "/client, readOnly", "/clients, readOnly"}},
	{"backup/*.env", checkFollowerEnv, []string{"PEBBLEDASH_REPOSITORY=", "PEBBLEDASH_REPO=", "--listen-metrics=", "--listen-metric="}},
	{"systemd/*.sysusers", checkSysusers, []string{"u pebbledash", "v pebbledash"}},
	{"monitoring/prometheus.yaml", checkScrape, []string{"scrape_configs:", "scrape_config:", "source_labels:", "source_label:", "role: pod", "role: pods", "__meta_kubernetes_pod_name", "__meta_kubernetes_pods_name"}},
	{"monitoring/rules.yaml", checkRules, []string{
		"annotations:", "annotation:", "for: 3m", "for: 3 minutes", "sum by (job, instance)", "sum bye (job, instance)",
		"pebbledash_group_apply_lag_entries", "pebbledash_group_apply_lag_entry", "alarm_type=", "alarm_kind=", "priority_level, le)", "prioritylevel, le)",
		"pebbledash:quota_used:ratio >", "pebbledash:quota:ratio >", "{{ $labels.group }}", "{{ $label.group }}", "{{ $labels.side }}", "{{ $labels.sides }}",
	}},
	{"monitoring/dashboard.json", checkDashboard, []string{
		`"templating"`, `"template"`, "pebbledash_reign_is_sequencer", "pebbledash_reign_sequencer", "grpc_code!=", "grpc_codes!=", "$__rate_interval", "$__rateinterval",
		"sum by (resource)", "sum by (resources)", `job=\"$job\"`, `job=\"$jobs\"`, `"gridPos"`, `"gridPosition"`, "{{priority_level}}", "{{priority_levels}}", `"title": "Limiter"`, `"title": "Limits"`,
	}},
	{"Containerfile", checkContainerfile, []string{"FROM gcr", "FORM gcr", "golang:1.27", "golang:1.26", "--from=build /src", "--from=built /src", "USER 65532:65532", "USER 0:0", "debian12", "debian13", "ENTRYPOINT [", "ENTRYPOINTS [", "--data-dir=", "--datadir=", `CMD ["--`, `CMD ["--listen-client-urls=http://0.0.0.0:2379", "--`}},
}

// uncheckedExtensions lists the file extensions that have no check here, with the reasons.
var uncheckedExtensions = map[string]string{
	".md": "for reading; the pages with commands are run by cmd/pebbledash/e2e/operations",
	".sh": "TestClusterScript runs it",
}

// files returns the paths of the files in manifests/ that are of this kind.
func (k kind) files(t *testing.T) []string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(root, k.match))
	require.NoError(t, err)
	require.NotEmpty(t, found, k.match)
	return found
}

func read(t *testing.T, file string) string {
	t.Helper()
	content, err := os.ReadFile(file)
	require.NoError(t, err)
	return string(content)
}

// TestManifests checks the manifest files, and fails if it finds a file that has no check.
func TestManifests(t *testing.T) {
	checked := map[string]bool{}
	for _, k := range kinds {
		for _, file := range k.files(t) {
			checked[file] = true
			require.NoError(t, k.check(t, read(t, file)), file)
		}
	}
	require.NoError(t, filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if path == root+"/packages" || path == root+"/test" {
			return filepath.SkipDir // a separate module with its own tests
		}
		if path == chart {
			return filepath.SkipDir // see helm_test.go
		}
		if err == nil && !d.IsDir() && uncheckedExtensions[filepath.Ext(path)] == "" {
			require.True(t, checked[path], "nothing checks %s", path)
		}
		return err
	}))
}

// TestMutations changes one word of a file at a time, and expects the file's check to fail.
func TestMutations(t *testing.T) {
	for _, k := range kinds {
		for i := 0; i < len(k.mutations); i += 2 {
			was := k.mutations[i]
			is := k.mutations[i+1]
			applied := 0
			for _, file := range k.files(t) {
				content := read(t, file)
				if !strings.Contains(content, was) {
					continue
				}
				applied++
				require.Error(t, k.check(t, strings.Replace(content, was, is, 1)), "the check accepted %s with the mutation %q", file, is)
			}
			require.Positive(t, applied, "no %s has %q", k.match, was)
		}
	}
}
