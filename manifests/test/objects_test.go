package manifests

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	certmanager "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	monitoringv1 "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	"github.com/stretchr/testify/require"
	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	policyv1 "k8s.io/api/policy/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apiregistration "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1"
	"sigs.k8s.io/yaml"
)

// objects holds the objects that a file declares.
type objects struct {
	pods         []podInfo
	services     []*corev1.Service
	issuers      map[string]*certmanager.Issuer
	certificates []*certmanager.Certificate
	budgets      []*policyv1.PodDisruptionBudget
	configMaps   []*corev1.ConfigMap
	jobs         []*batchv1.Job
	monitors     []*monitoringv1.PodMonitor
	rules        []*monitoringv1.PrometheusRule
}

// A podInfo holds the spec and labels of a pod. For a pod of a StatefulSet, it also holds the volume claims,
// the service name and the number of pods.
type podInfo struct {
	spec     *corev1.PodSpec
	labels   map[string]string
	claims   []corev1.PersistentVolumeClaim
	service  string
	replicas int32
}

// decode parses each YAML document of a file according to its kind. Unknown fields are errors.
func decode(content string) (*objects, error) {
	all := &objects{issuers: map[string]*certmanager.Issuer{}}
	for i, document := range regexp.MustCompile(`(?m)^---$`).Split(content, -1) {
		var head struct {
			APIVersion string `json:"apiVersion"`
			Kind       string `json:"kind"`
		}
		if err := yaml.Unmarshal([]byte(document), &head); err != nil {
			return nil, fmt.Errorf("document %d: %w", i, err)
		}
		var err error
		into := func(object any) { err = yaml.UnmarshalStrict([]byte(document), object) }
		switch head.APIVersion + " " + head.Kind {
		case "v1 Service":
			s := new(corev1.Service)
			into(s)
			all.services = append(all.services, s)
		case "v1 Pod":
			p := new(corev1.Pod)
			into(p)
			all.pods = append(all.pods, podInfo{spec: &p.Spec, labels: p.Labels})
		case "apps/v1 StatefulSet":
			s := new(appsv1.StatefulSet)
			into(s)
			all.pods = append(all.pods, podInfo{&s.Spec.Template.Spec, s.Spec.Template.Labels, s.Spec.VolumeClaimTemplates, s.Spec.ServiceName, *cmp.Or(s.Spec.Replicas, new(int32(1)))})
		case "apps/v1 Deployment":
			d := new(appsv1.Deployment)
			into(d)
			all.pods = append(all.pods, podInfo{spec: &d.Spec.Template.Spec, labels: d.Spec.Template.Labels})
		case "batch/v1 Job":
			into(appendNew(&all.jobs))
		case "policy/v1 PodDisruptionBudget":
			into(appendNew(&all.budgets))
		case "v1 ConfigMap":
			into(appendNew(&all.configMaps))
		case "monitoring.coreos.com/v1 PodMonitor":
			into(appendNew(&all.monitors))
		case "monitoring.coreos.com/v1 PrometheusRule":
			into(appendNew(&all.rules))
		case "cert-manager.io/v1 Issuer":
			issuer := new(certmanager.Issuer)
			into(issuer)
			all.issuers[issuer.Name] = issuer
		case "cert-manager.io/v1 Certificate":
			c := new(certmanager.Certificate)
			into(c)
			all.certificates = append(all.certificates, c)
		case "apiregistration.k8s.io/v1 APIService":
			s := new(apiregistration.APIService)
			into(s)
			if err == nil && s.Name != s.Spec.Version+"."+s.Spec.Group {
				err = fmt.Errorf("%s is not the name of an APIService of %s, version %s", s.Name, s.Spec.Group, s.Spec.Version)
			}
		case "discovery.k8s.io/v1 EndpointSlice":
			into(new(discoveryv1.EndpointSlice))
		case "rbac.authorization.k8s.io/v1 ClusterRole":
			into(new(rbacv1.ClusterRole))
		default:
			err = fmt.Errorf("there is no %s %s", head.APIVersion, head.Kind)
		}
		if err != nil {
			return nil, fmt.Errorf("document %d: %w", i, err)
		}
	}
	return all, nil
}

// appendNew appends a new object to a list, and returns it.
func appendNew[T any](list *[]*T) *T {
	object := new(T)
	*list = append(*list, object)
	return object
}

func checkObjects(t *testing.T, content string) error {
	t.Helper()
	all, err := decode(content)
	if err != nil {
		return err
	}
	var errs []error
	for _, pod := range all.pods {
		errs = append(errs, checkPod(t, pod), checkServices(pod, all.services))
	}
	return errors.Join(append(errs, checkCertificates(all))...)
}

var envRefPattern = regexp.MustCompile(`\$\(([A-Z_]+)\)`)

// checkPod checks that a pod's probes, ports, volumes and flags are consistent.
func checkPod(t *testing.T, pod podInfo) error {
	t.Helper()
	c := pod.spec.Containers[0]
	ports := portNames(c)
	for _, probe := range []*corev1.Probe{c.LivenessProbe, c.ReadinessProbe, c.StartupProbe} {
		if probe == nil || probe.HTTPGet == nil {
			return errors.New("a probe is missing")
		}
		if ports[probe.HTTPGet.Port.StrVal] == 0 {
			return fmt.Errorf("a probe uses the unknown port %v", probe.HTTPGet.Port)
		}
		if !slices.Contains([]string{"/livez", "/readyz", "/readyz?exclude=mirror_in_step"}, probe.HTTPGet.Path) {
			return fmt.Errorf("a probe uses the unknown path %s", probe.HTTPGet.Path)
		}
	}

	volumes := map[string]bool{}
	for _, v := range pod.spec.Volumes {
		volumes[v.Name] = true
	}
	for _, claim := range pod.claims {
		volumes[claim.Name] = true
	}
	for _, m := range c.VolumeMounts {
		if !volumes[m.Name] {
			return fmt.Errorf("there is no volume %s", m.Name)
		}
	}

	env := map[string]string{}
	for _, e := range c.Env {
		if e.ValueFrom == nil || e.ValueFrom.FieldRef == nil {
			env[e.Name] = e.Value
			continue
		}
		env[e.Name] = map[string]string{"metadata.name": "pebbledash-0", "metadata.namespace": "pebbledash"}[e.ValueFrom.FieldRef.FieldPath]
	}
	if len(c.Command) == 0 || (c.Command[0] != "pebbledash" && c.Command[0] != "etcd") {
		return errors.New("the command is not pebbledash")
	}
	var args []string
	for _, arg := range append(c.Command[1:], c.Args...) {
		arg = envRefPattern.ReplaceAllStringFunc(arg, func(v string) string {
			return env[envRefPattern.FindStringSubmatch(v)[1]]
		})
		args = append(args, arg)
		if path, file := strings.CutPrefix(flagValue(arg), "/"); file && !mounted(c, "/"+path) {
			return fmt.Errorf("%s is in no volume", arg)
		}
		if strings.HasPrefix(arg, "--listen-metrics-urls=") {
			if _, port, _ := strings.Cut(arg, "//"); !strings.HasSuffix(port, fmt.Sprintf(":%d", ports[c.ReadinessProbe.HTTPGet.Port.StrVal])) {
				return fmt.Errorf("the probes do not use the port of %s", arg)
			}
		}
	}
	if len(args) > 0 && args[0] == "mirror" {
		_, err := commandHelp(t, args...)
		return err
	}
	return parseFlags(args)
}

func flagValue(arg string) string {
	_, value, _ := strings.Cut(arg, "=")
	return value
}

func mounted(c corev1.Container, path string) bool {
	return slices.ContainsFunc(c.VolumeMounts, func(m corev1.VolumeMount) bool {
		return path == m.MountPath || strings.HasPrefix(path, m.MountPath+"/")
	})
}

func portNames(c corev1.Container) map[string]int32 {
	ports := map[string]int32{}
	for _, p := range c.Ports {
		ports[p.Name] = p.ContainerPort
	}
	return ports
}

// checkServices checks that the services select the pod and its ports, and that a StatefulSet's service exists.
func checkServices(pod podInfo, services []*corev1.Service) error {
	ports := portNames(pod.spec.Containers[0])
	found := pod.service == ""
	for _, s := range services {
		found = found || s.Name == pod.service
		for key, value := range s.Spec.Selector {
			if pod.labels[key] != value {
				return fmt.Errorf("service %s selects nothing", s.Name)
			}
		}
		for _, p := range s.Spec.Ports {
			if ports[p.TargetPort.StrVal] == 0 {
				return fmt.Errorf("service %s targets the unknown port %v", s.Name, p.TargetPort)
			}
		}
	}
	if !found {
		return fmt.Errorf("there is no service %s", pod.service)
	}
	return nil
}

// checkCertificates checks that each certificate has an issuer, is stored in a Secret of the same
// name, and is valid for the pods' host names.
func checkCertificates(all *objects) error {
	secrets := map[string]bool{}
	for _, c := range all.certificates {
		secrets[c.Spec.SecretName] = true
		if all.issuers[c.Spec.IssuerRef.Name] == nil {
			return fmt.Errorf("certificate %s has no issuer %s", c.Name, c.Spec.IssuerRef.Name)
		}
		if c.Name != c.Spec.SecretName {
			return fmt.Errorf("certificate %s is in secret %s", c.Name, c.Spec.SecretName)
		}
		for _, pod := range []string{"pebbledash-0", "pebbledash-1", "pebbledash-2"} {
			if name := pod + ".pebbledash.pebbledash.svc"; slices.Contains(c.Spec.Usages, certmanager.UsageServerAuth) && !slices.Contains(c.Spec.DNSNames, name) {
				return fmt.Errorf("certificate %s is not for %s", c.Name, name)
			}
		}
	}
	for _, issuer := range all.issuers {
		if ca := issuer.Spec.CA; ca != nil && !secrets[ca.SecretName] {
			return fmt.Errorf("issuer %s has no secret %s", issuer.Name, ca.SecretName)
		}
	}
	return nil
}

// "kubectl delete -f DIR" must not take the volumes and the backup key along.
func TestNoFileHasNamespace(t *testing.T) {
	files, err := filepath.Glob(root + "/*/*.yaml")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		require.NotContains(t, read(t, file), "\nkind: Namespace\n", file)
	}
}

// TestStatefulSetSecrets checks that cert-manager creates every Secret that the pods mount.
func TestStatefulSetSecrets(t *testing.T) {
	pods, err := decode(read(t, root+"/statefulset/pebbledash.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	certs, err := decode(read(t, root+"/statefulset/certificates.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	for _, v := range pods.pods[0].spec.Volumes {
		if !slices.ContainsFunc(certs.certificates, func(c *certmanager.Certificate) bool { return c.Spec.SecretName == v.Secret.SecretName }) {
			t.Errorf("no certificate creates the secret %s", v.Secret.SecretName)
		}
	}
}
