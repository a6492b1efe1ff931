//go:build linux

package faults

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const manifestPath = "../../../../manifests/statefulset/pebbledash.yaml"

// statefulSet is a cluster that runs as the shipped manifest specifies. Each pod has its own network namespace and
// disk. The pods use the manifest's flags, except for the paths and the number of members.
type statefulSet struct {
	*cluster
	t        *testing.T
	manifest appsv1.StatefulSet
	pods     []*pod
	// speedup is the factor by which the test is sped up. It shortens the probe periods and the members' downtimes.
	speedup time.Duration
	// authorities maps the name of each secret volume to the CA that signs its certificates.
	authorities map[string]*certs.Authority
	clientTLS   *tls.Config
	// probeFailures counts failed startup and liveness probes. restarts counts container restarts.
	probeFailures, restarts atomic.Int64
}

func newStatefulSet(t *testing.T, program *server.Binary, size int) *statefulSet {
	t.Helper()
	s := &statefulSet{t: t, speedup: 1, authorities: map[string]*certs.Authority{}, cluster: &cluster{
		network: newNetwork(t, size), clk: clock.Real{}, program: program.Path, folder: t.TempDir(), logs: t.ArtifactDir(),
	}}
	t.Cleanup(func() { require.NoError(t, s.close()) })
	file, err := os.ReadFile(manifestPath)
	require.NoError(t, err)
	for doc := range strings.SplitSeq(string(file), "\n---\n") {
		if strings.Contains(doc, "\nkind: StatefulSet\n") {
			require.NoError(t, yaml.UnmarshalStrict([]byte(doc), &s.manifest))
		}
	}
	require.Equal(t, appsv1.ParallelPodManagement, s.manifest.Spec.PodManagementPolicy)
	require.Equal(t, appsv1.RollingUpdateStatefulSetStrategyType, s.manifest.Spec.UpdateStrategy.Type)
	require.Equal(t, &appsv1.RollingUpdateStatefulSetStrategy{Partition: new(int32(0))}, s.manifest.Spec.UpdateStrategy.RollingUpdate)
	if size > int(*s.manifest.Spec.Replicas) {
		s.speedup = 5
	}
	for i := range size {
		m := &member{node: i + 1, name: fmt.Sprintf("%s-%d", s.manifest.Name, i)}
		s.members, s.pods = append(s.members, m), append(s.pods, &pod{member: m, set: s})
		m.disk, err = newDisk(s.scratch(), m.name)
		require.NoError(t, err)
	}
	s.writeWrappers()
	s.issue()
	s.clientTLS, err = s.authorities["server"].Client("kube-apiserver-etcd-client")
	require.NoError(t, err)
	for _, p := range s.pods {
		p.lib, err = dialTLS(s.clientTLS, p.endpoint())
		require.NoError(t, err)
		p.start()
	}
	s.awaitReady(0, s.pods...)
	return s
}

func (s *statefulSet) container() *corev1.Container {
	return &s.manifest.Spec.Template.Spec.Containers[0]
}

// writeWrappers writes a script for each pod. The script runs the program in the pod's network namespace, with a hosts
// file that lists all pods.
func (s *statefulSet) writeWrappers() {
	path, hosts := filepath.Join(s.folder, "hosts"), "127.0.0.1 localhost\n"
	for _, p := range s.pods {
		hosts += s.address(p.node) + " " + p.host() + "\n"
		script := fmt.Sprintf("#!/bin/sh\nexec nsenter --net=/run/netns/%s -- unshare --mount "+
			`sh -c 'mount --bind "$0" /etc/hosts && exec "$@"' %q %q "$@"`, s.namespace(p.node), path, s.program)
		require.NoError(s.t, os.WriteFile(s.wrapper(p.member), []byte(script), 0o700))
	}
	require.NoError(s.t, os.WriteFile(path, []byte(hosts), 0o600))
}

// issue puts new certificates into the secret volumes. Like the kubelet, it updates a volume by replacing a symbolic
// link.
func (s *statefulSet) issue() {
	t := s.t
	for _, v := range s.manifest.Spec.Template.Spec.Volumes {
		if s.authorities[v.Name] == nil {
			a, err := certs.New(t.TempDir(), v.Name)
			require.NoError(t, err)
			s.authorities[v.Name] = a
		}
		var names []string
		for _, p := range s.pods {
			if names = append(names, p.host()); v.Name == "server" {
				names = append(names, s.address(p.node)) // The clients run outside the pods, and cannot resolve pod names.
			}
		}
		a, mount := s.authorities[v.Name], filepath.Join(s.folder, v.Name)
		ca := a.Path("ca.crt")
		a.Folder = t.TempDir()
		require.NoError(t, os.Link(ca, a.Path("ca.crt")))
		require.NoError(t, a.Issue("tls", v.Secret.SecretName, names...))
		require.NoError(t, os.Symlink(a.Folder, mount+".new"))
		require.NoError(t, os.Rename(mount+".new", mount))
	}
}

// await repeats do until it succeeds.
func (s *statefulSet) await(do func(context.Context) error) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*waitTimeout)
	defer cancel()
	if err := s.retry(ctx, do); err != nil {
		s.t.Fatalf("%v\n%s", err, s.logTails())
	}
}

// awaitReady waits until each pod has been ready for at least the given duration.
func (s *statefulSet) awaitReady(least time.Duration, pods ...*pod) {
	s.t.Helper()
	s.await(func(context.Context) error {
		for _, p := range pods {
			if since := p.readySince.Load(); since == nil || s.clk.Since(*since) < least {
				return fmt.Errorf("%s is not ready", p.name)
			}
		}
		return nil
	})
}

// roles returns the leader's pod and a follower's pod.
func (s *statefulSet) roles() (leader, follower *pod) {
	m, err := s.leader(s.t.Context())
	require.NoError(s.t, err)
	return s.pods[m.node-1], s.pods[m.node%len(s.pods)]
}

// flags returns the container's arguments, with the pod's variables and volume paths substituted.
func (p *pod) flags() []string {
	s := p.set
	pairs := []string{"$(POD_NAME)", p.name, "$(NAMESPACE)", s.manifest.Namespace}
	for _, v := range s.container().VolumeMounts {
		path := filepath.Join(s.folder, v.Name)
		if v.Name == s.manifest.Spec.VolumeClaimTemplates[0].Name {
			path = p.disk.folder
		}
		pairs = append(pairs, v.MountPath, path)
	}
	args, expand := slices.Clone(s.container().Args), strings.NewReplacer(pairs...)
	for i := range args {
		args[i] = expand.Replace(args[i])
	}
	return args
}

func (p *pod) flag(name string) string {
	for _, arg := range p.flags() {
		if value, ok := strings.CutPrefix(arg, "--"+name+"="); ok {
			return value
		}
	}
	p.set.t.Fatalf("the manifest has no --%s", name)
	return ""
}

func (p *pod) peerURL() string { return p.flag("initial-advertise-peer-urls") }

func (p *pod) host() string {
	u, err := url.Parse(p.peerURL())
	require.NoError(p.set.t, err)
	return u.Hostname()
}

// port returns the address of a named port of the container.
func (p *pod) port(name string) string {
	ports := p.set.container().Ports
	i := slices.IndexFunc(ports, func(port corev1.ContainerPort) bool { return port.Name == name })
	return fmt.Sprintf("%s:%d", p.set.address(p.node), ports[i].ContainerPort)
}

func (p *pod) endpoint() string { return "https://" + p.port("client") }
