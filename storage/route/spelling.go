package route

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// builtinResources lists the resources that kube-apiserver stores, or once stored, as of 1.37.
const builtinResources = `
	apiservices certificatesigningrequests clusterrolebindings clusterroles clustertrustbundles compositepodgroups
	configmaps controllerrevisions cronjobs csidrivers csinodes csistoragecapacities customresourcedefinitions
	daemonsets deployments deviceclasses devicetaintrules endpoints endpointslices events evictionrequests evictions
	flowschemas horizontalpodautoscalers ingressclasses ingresses ipaddresses jobs leasecandidates leases limitranges
	masterleases mutatingadmissionpolicies mutatingadmissionpolicybindings mutatingwebhookconfigurations namespaces
	networkpolicies nodes peerserverleases persistentvolumeclaims persistentvolumes podcertificaterequests
	poddisruptionbudgets podgroups pods podsecuritypolicies podtemplates priorityclasses prioritylevelconfigurations
	ranges replicasets replicationcontrollers resourceclaims resourceclaimtemplates resourcepoolstatusrequests
	resourcequotas resourceslices rolebindings roles runtimeclasses secrets serviceaccounts servicecidrs services
	statefulsets storageclasses storageversionmigrations storageversions validatingadmissionpolicies
	validatingadmissionpolicybindings validatingwebhookconfigurations volumeattachments volumeattributesclasses workloads`

// shortNames maps kubectl's short names to resources.
var shortNames = map[string]string{
	"cj": "cronjobs", "cm": "configmaps", "crd": "customresourcedefinitions", "crds": "customresourcedefinitions",
	"csr": "certificatesigningrequests", "deploy": "deployments", "ds": "daemonsets", "ep": "endpoints", "ev": "events",
	"hpa": "horizontalpodautoscalers", "ing": "ingresses", "ip": "ipaddresses", "limits": "limitranges", "netpol": "networkpolicies",
	"no": "nodes", "ns": "namespaces", "pc": "priorityclasses", "pdb": "poddisruptionbudgets", "po": "pods",
	"pv": "persistentvolumes", "pvc": "persistentvolumeclaims", "quota": "resourcequotas", "rc": "replicationcontrollers",
	"rs": "replicasets", "sa": "serviceaccounts", "sc": "storageclasses", "sts": "statefulsets", "svc": "services",
	"vac": "volumeattributesclasses",
}

// plurals maps the plural, singular and short names of the built-in resources to their plurals.
var plurals = sync.OnceValue(func() map[string]string {
	all := map[string]string{}
	for plural := range strings.FieldsSeq(builtinResources) {
		all[plural] = plural
		all[singularOf(plural)] = plural
	}
	for short, plural := range shortNames {
		all[short] = plural
	}
	return all
})

func singularOf(plural string) string {
	if stem, ok := strings.CutSuffix(plural, "ies"); ok {
		return stem + "y"
	}
	if strings.HasSuffix(plural, "sses") {
		return strings.TrimSuffix(plural, "es")
	}
	return strings.TrimSuffix(plural, "s")
}

// apiVersion matches the version in kubectl's form resource.version.group.
var apiVersion = regexp.MustCompile(`^v[0-9]+((alpha|beta)[0-9]+)?(\.|$)`)

// isBuiltinGroup reports whether an API group belongs to Kubernetes itself.
func isBuiltinGroup(group string) bool {
	return slices.Contains(builtinGroups, group) || group == "apiextensions.k8s.io" || group == "apiregistration.k8s.io"
}

// Normalize converts any spelling of a resource to the form that [PathOf] accepts. It does not check the name. The
// package documentation lists the spellings.
func Normalize(spelling string) string {
	spelling = strings.ToLower(spelling)
	for _, b := range builtinPaths {
		if spelling == b.path && !strings.Contains(b.path, ".") {
			return b.resource
		}
	}
	group, name, isGrouped := strings.Cut(spelling, "/")
	if !isGrouped {
		name, group, isGrouped = strings.Cut(spelling, ".")
	}
	// A custom group may begin with a label that looks like a version.
	if rest := apiVersion.ReplaceAllString(group, ""); isBuiltinGroup(rest) {
		group = rest
	}
	if group == "core" {
		group = ""
	}
	if plural, ok := plurals()[name]; ok && isBuiltinGroup(group) && (!isGrouped || !losesKeys(group, name, plural)) {
		name = plural
	}
	if isGrouped {
		return group + "/" + name
	}
	return name
}

// losesKeys reports whether a name is a built-in resource's path, and its plural is not. An example is /ingress.
func losesKeys(group, name, plural string) bool {
	literal, _ := PathOf(group + "/" + name)
	intended, _ := PathOf(group + "/" + plural)
	builtin, _ := PathOf(plural)
	return literal == builtin && intended != builtin
}

// Resolve is like [PathOf], but takes any spelling. Every name that a user types goes through it.
func Resolve(spelling string) (string, error) {
	path, err := PathOf(Normalize(spelling))
	if err != nil && Normalize(spelling) != spelling {
		return "", fmt.Errorf("%q is read as %w", spelling, err)
	}
	return path, err
}

// checkKnown returns an error if kube-apiserver is unlikely to store anything at a result of Resolve.
func checkKnown(path string) error {
	resource := Prefix("/").ResourceName(path)
	group, name, isGrouped := strings.Cut(resource, "/")
	if !isGrouped {
		group = ""
		name = resource
	}
	builtinPath, _ := PathOf(plurals()[name])
	switch {
	case builtinPath == path:
		return nil
	case isBuiltinGroup(group) && builtinPath != "":
		return fmt.Errorf("names the wrong API group, and matches no keys of Kubernetes; write %s", name)
	case isBuiltinGroup(group):
		return fmt.Errorf("is not a known resource of Kubernetes, and matches only keys below <etcd-prefix>/%s/; "+
			"check the spelling, and give a custom resource its API group, as in widgets.example.com", path)
	case !strings.HasSuffix(name, "s"):
		return fmt.Errorf("matches only keys below <etcd-prefix>/%s/; name a custom resource by its plural, as \"kubectl get crd\" does", path)
	}
	return nil
}

// An Assignment is one element of a flag, such as pods#5000.
type Assignment[V comparable] struct {
	// Text is the whole element, and Resource is the name in it, as the user wrote them.
	Text, Resource string
	Value          V
	// Path is set by ResolveAll.
	Path string
}

// ResolveAll resolves the elements of one flag, and returns one for each path: the last that names it, in any spelling. It
// warns of names that probably match no keys.
//
// A name such as widgets.v1.example.com has two readings, as for kubectl, because the name of an API group may begin with
// what looks like a version. It applies to both.
func ResolveAll[V comparable](list []Assignment[V]) (resolved []Assignment[V], warnings []string, err error) {
	for _, a := range list {
		if a.Path, err = Resolve(a.Resource); err != nil {
			return nil, nil, err
		}
		resolved = assign(resolved, a)
		if other, err := Resolve(WithoutVersion(a.Resource)); err == nil && other != a.Path {
			a.Path = other
			resolved = assign(resolved, a)
		}
		if err := checkKnown(a.Path); err != nil {
			warnings = append(warnings, fmt.Sprintf("%q %v", a.Resource, err))
		}
	}
	return resolved, warnings, nil
}

func indexOfPath[V comparable](list []Assignment[V], path string) int {
	return slices.IndexFunc(list, func(a Assignment[V]) bool { return a.Path == path })
}

// assign adds a to the list, in place of an earlier element with the same path.
func assign[V comparable](list []Assignment[V], a Assignment[V]) []Assignment[V] {
	if i := indexOfPath(list, a.Path); i >= 0 {
		list[i] = a
		return list
	}
	return append(list, a)
}

// WithoutVersion removes the version from a name in kubectl's form resource.version.group. It returns other names unchanged.
func WithoutVersion(name string) string {
	resource, group, _ := strings.Cut(strings.ToLower(name), ".")
	if rest := apiVersion.ReplaceAllString(group, ""); rest != group && rest != "" && !strings.Contains(name, "/") {
		return resource + "." + rest
	}
	return name
}

// KubectlName returns what kubectl calls the resource at a path below --etcd-prefix, such as "nodes" for "minions" and
// "widgets.example.com" for "example.com/widgets". Use it in all texts for people, and in the labels of metrics.
func KubectlName(path string) string {
	name := Prefix("/").ResourceName(path)
	if group, resource, ok := strings.Cut(name, "/"); ok {
		return resource + "." + group
	}
	return name
}
