package route

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParse(t *testing.T) {
	for _, c := range []struct{ flags, prefix, want string }{
		{
			DefaultResourceGroups, DefaultEtcdPrefix,
			"etcd-prefix=/registry core=1 events=2:/registry/events,/registry/events/" +
				" leases=3:/registry/leases,/registry/leases/ pods=4:/registry/pods,/registry/pods/",
		},
		{"", "/registry", "core=1"},
		{" ", "/x", "core=1"},
		{"pods#core", "/registry", "core=1"},
		// Groups are sorted by name. Keys are sorted bytewise.
		{
			"pods#b; leases#core; nodes#a ; events#b;pods#b", "/registry",
			"etcd-prefix=/registry core=1 a=2:/registry/minions,/registry/minions/" +
				" b=3:/registry/events,/registry/events/,/registry/pods,/registry/pods/",
		},
		{
			"services#s;endpoints#e", "/registry",
			"etcd-prefix=/registry core=1 e=2:/registry/services/endpoints,/registry/services/endpoints/" +
				" s=3:/registry/services/specs,/registry/services/specs/",
		},
		{
			"pods#a;pods.example.com/pods#a;podtemplates#a", "/registry",
			"etcd-prefix=/registry core=1 a=2:/registry/pods,/registry/pods.example.com/pods,/registry/pods.example.com/pods/," +
				"/registry/pods/,/registry/podtemplates,/registry/podtemplates/",
		},
		// The prefix is normalized as in kube-apiserver.
		{"pods#a", "registry", "etcd-prefix=/registry core=1 a=2:/registry/pods,/registry/pods/"},
		{"pods#a", "//x//y/", "etcd-prefix=/x/y core=1 a=2:/x/y/pods,/x/y/pods/"},
		{"pods#a", "../x/./Y", "etcd-prefix=/x/Y core=1 a=2:/x/Y/pods,/x/Y/pods/"},
		{"pods#a", "", "etcd-prefix=/ core=1 a=2:/pods,/pods/"},
		{"pods#a", "/", "etcd-prefix=/ core=1 a=2:/pods,/pods/"},
	} {
		table, err := Parse(c.flags, c.prefix)
		require.NoError(t, err, c.flags)
		require.Equal(t, c.want, table.String(), c.flags)
		again, err := Decode(table.String())
		require.NoError(t, err, c.flags)
		require.Equal(t, table, again, c.flags)
		require.True(t, table.Equal(again))
	}
	table := mustParse(t, DefaultResourceGroups)
	require.Equal(t, []Group{{1, "core"}, {2, "events"}, {3, "leases"}, {4, "pods"}}, table.Groups())
	require.Equal(t, "/registry", table.EtcdPrefix())
	g, ok := table.Lookup("leases")
	require.True(t, ok)
	require.Equal(t, Group{3, "leases"}, g)
	_, ok = table.Lookup("minions")
	require.False(t, ok)
	require.False(t, table.Equal(CoreOnly()))
}

// TestPaths checks the path of every resource of Kubernetes 1.37, as listed in its
// test/integration/etcd/data.go, and the other ways to name a resource.
func TestPaths(t *testing.T) {
	builtin := map[string]string{
		"": "configmaps podtemplates pods resourcequotas limitranges namespaces persistentvolumes events " +
			"persistentvolumeclaims serviceaccounts secrets",
		"apps":                         "daemonsets deployments statefulsets replicasets controllerrevisions",
		"autoscaling":                  "horizontalpodautoscalers",
		"batch":                        "jobs cronjobs",
		"certificates.k8s.io":          "certificatesigningrequests clustertrustbundles podcertificaterequests",
		"coordination.k8s.io":          "leases leasecandidates",
		"lifecycle.k8s.io":             "evictionrequests evictions",
		"discovery.k8s.io":             "endpointslices",
		"events.k8s.io":                "events",
		"networking.k8s.io":            "ingressclasses networkpolicies ipaddresses servicecidrs",
		"policy":                       "poddisruptionbudgets",
		"storagemigration.k8s.io":      "storageversionmigrations",
		"flowcontrol.apiserver.k8s.io": "flowschemas prioritylevelconfigurations",
		"storage.k8s.io":               "volumeattachments volumeattributesclasses storageclasses csistoragecapacities csinodes csidrivers",
		"rbac.authorization.k8s.io":    "roles clusterroles rolebindings clusterrolebindings",
		"admissionregistration.k8s.io": "validatingwebhookconfigurations mutatingwebhookconfigurations validatingadmissionpolicies " +
			"validatingadmissionpolicybindings mutatingadmissionpolicies mutatingadmissionpolicybindings",
		"scheduling.k8s.io":         "priorityclasses workloads podgroups compositepodgroups",
		"node.k8s.io":               "runtimeclasses",
		"resource.k8s.io":           "devicetaintrules resourcepoolstatusrequests deviceclasses resourceclaims resourceclaimtemplates resourceslices",
		"internal.apiserver.k8s.io": "storageversions",
		"extensions":                "deployments daemonsets replicasets networkpolicies",
	}
	for group, resources := range builtin {
		for resource := range strings.FieldsSeq(resources) {
			for _, written := range []string{resource, group + "/" + resource} {
				path, err := PathOf(written)
				require.NoError(t, err, written)
				require.Equal(t, resource, path, written)
			}
		}
	}
	for written, want := range map[string]string{
		"services": "services/specs", "/services": "services/specs",
		"endpoints": "services/endpoints", "/endpoints": "services/endpoints",
		"nodes": "minions", "/nodes": "minions", "minions": "minions",
		"replicationcontrollers": "controllers", "/replicationcontrollers": "controllers",
		"extensions/replicationcontrollers": "controllers",
		"ingresses":                         "ingress", "networking.k8s.io/ingresses": "ingress", "extensions/ingresses": "ingress",
		"apiservices":                                    "apiregistration.k8s.io/apiservices",
		"apiregistration.k8s.io/apiservices":             "apiregistration.k8s.io/apiservices",
		"customresourcedefinitions":                      "apiextensions.k8s.io/customresourcedefinitions",
		"apiextensions.k8s.io/customresourcedefinitions": "apiextensions.k8s.io/customresourcedefinitions",

		// Custom resources, some of them in API groups that look like built-in ones.
		"cr.bar.com/foos":                         "cr.bar.com/foos",
		"gateway.networking.k8s.io/gateways":      "gateway.networking.k8s.io/gateways",
		"snapshot.storage.k8s.io/volumesnapshots": "snapshot.storage.k8s.io/volumesnapshots",
		"metrics.k8s.io/pods":                     "metrics.k8s.io/pods",
		"example.com/nodes":                       "example.com/nodes",
		"k8s.io/leases":                           "k8s.io/leases",
	} {
		path, err := PathOf(written)
		require.NoError(t, err, written)
		require.Equal(t, want, path, written)
	}
}

func TestParseErrors(t *testing.T) {
	many := func(n int) string {
		var s []string
		for i := range n {
			s = append(s, fmt.Sprintf("r%d#g%d", i, i))
		}
		return strings.Join(s, ";")
	}
	_, err := Parse(many(14), "/registry")
	require.NoError(t, err)
	notOfForm := `is not of the form resource#group; separate several entries with semicolons, as in events#events;leases#leases;pods#pods`
	for _, c := range []struct{ flags, prefix, want string }{
		{"pods", "", `--resource-groups: "pods" ` + notOfForm},
		{"pods#", "", `--resource-groups: "pods#" ` + notOfForm},
		{"#pods", "", `--resource-groups: "#pods" lacks a name`},
		{"pods#a,b", "", `--resource-groups: "b" ` + notOfForm},
		{"pods#a#b", "", `--resource-groups: "pods#a#b" ` + notOfForm},
		{"pods#Pods", "", `--resource-groups: invalid group name in "pods#Pods": "Pods" is not a valid name; use up to 63 lower-case letters, digits and hyphens, with no hyphen at either end`},
		{"pods#-a", "", `"-a" is not a valid name`},
		{"pods#a-", "", `"a-" is not a valid name`},
		{"pods#a.b", "", `"a.b" is not a valid name`},
		{"pods#" + strings.Repeat("a", 64), "", `aa" is not a valid name`},
		{"Pods_#a", "", `--resource-groups: "Pods_" is read as resource "pods_": "pods_" is not a valid name`},
		{"pods/#a", "", `--resource-groups: resource "pods/": "" is not a valid name`},
		{"apps/*#a", "", `--resource-groups: resource "apps/*": "*" is not a valid name`},
		{"/registry/pods/#a", "", `--resource-groups: "/registry/pods/" is a key, not a resource`},
		{"a_b/x#a", "", `--resource-groups: resource "a_b/x" has an invalid API group: "a_b" is not a valid name`},
		{"a..b/x#a", "", `--resource-groups: resource "a..b/x" has an invalid API group: "" is not a valid name`},
		{strings.Repeat("a.", 150) + "b/x#a", "", "the name is longer than 253 characters"},
		{
			"app/deployments#a", "",
			`--resource-groups: resource "app/deployments": unknown API group "app"; use the group's full name (custom groups contain a dot), or omit the group for a built-in resource`,
		},
		{
			"apps/services#a;services#b", "/registry",
			`--resource-groups: /registry/services/ (in group "a") overlaps with /registry/services/specs (in group "b"); remove one of the two`,
		},
		{many(15), "/registry", "--resource-groups: 15 groups are named, but at most 14 are allowed besides core; put several resources into one group"},
		{"pods#a", "/reg istry", `--etcd-prefix: "/reg istry" has characters that cannot be used; use letters, digits and any of ._-~:@+/`},
		{"", "/a,b", `--etcd-prefix: "/a,b" is a list`},
		{"", "/caf\u00e9", "--etcd-prefix"},
		{"", "/\xff", "--etcd-prefix"},
		{
			"pods#a", "/" + strings.Repeat("x", 1<<14),
			"the table that maps resources to raft groups is too large: 49191 bytes, but the limit is 32768",
		},
	} {
		_, err := Parse(c.flags, c.prefix)
		require.ErrorContains(t, err, c.want, "%q %q", c.flags, c.prefix)
	}
}

func TestDecode(t *testing.T) {
	for _, text := range []string{"", "core=1"} {
		table, err := Decode(text)
		require.NoError(t, err)
		require.True(t, CoreOnly().Equal(table))
		require.Equal(t, []Group{{1, "core"}}, table.Groups())
		require.Equal(t, "core=1", table.String())
		require.Empty(t, table.EtcdPrefix())
	}
	// This table is unusual but valid: its group numbers have gaps, the route /a covers a single key, and group 3 is
	// named "etcd-prefix".
	table, err := Decode("etcd-prefix=/ core=1 etcd-prefix=3:/a,/b z=9:/registry/pods/,/registry/podt")
	require.NoError(t, err)
	require.Equal(t, []Group{{1, "core"}, {3, "etcd-prefix"}, {9, "z"}}, table.Groups())
	require.Equal(t, core, table.Of([]byte("/registry/pods")))
	require.EqualValues(t, 9, table.Of([]byte("/registry/podt")))
	require.EqualValues(t, 3, table.Of([]byte("/a")))
	require.Equal(t, core, table.Of([]byte("/a\x00")))
}

func TestDecodeErrors(t *testing.T) {
	const begin = `the routing table must have the form "etcd-prefix=<prefix> core=1 <group>..."`
	for _, c := range []struct{ text, want string }{
		{" ", begin},
		{"core=2", begin},
		{"core=1 a=2:/x", begin},
		{"etcd-prefix=/registry core=1", begin},
		{"etcd-prefix=/registry a=2:/x core=1", begin},
		{"etcd-prefix=/registry/ core=1 a=2:/x", `"/registry/" is not a valid key prefix`},
		{"etcd-prefix=a\tb core=1 a=2:/x", "is not a valid key prefix"},
		{"etcd-prefix=/ core=1 a", `cannot parse the key-to-group assignment "etcd-prefix=/ core=1 a": ` +
			`"a": expected a raft group in the form name=number:keys`},
		{"etcd-prefix=/ core=1 a=2", "expected a raft group"},
		{"etcd-prefix=/ core=1 ", "expected a raft group"},
		{"etcd-prefix=/ core=1 A=2:/x", `"A" is not a valid name`},
		{"etcd-prefix=/ core=1 a=x:/x", `"x" is not a group ID`},
		{"etcd-prefix=/ core=1 a=-2:/x", "is not a group ID"},
		{"etcd-prefix=/ core=1 a=16:/x", "is not a group ID"},
		{"etcd-prefix=/ core=1 a=65538:/x", "is not a group ID"},
		{"etcd-prefix=/ core=1 a=0:/x", "is listed twice or out of order"},
		{"etcd-prefix=/ core=1 a=1:/x", "is listed twice or out of order"},
		{"etcd-prefix=/ core=1 core=2:/x", "is listed twice or out of order"},
		{"etcd-prefix=/ core=1 a=2:/x b=2:/y", "is listed twice or out of order"},
		{"etcd-prefix=/ core=1 a=3:/x b=2:/y", "is listed twice or out of order"},
		{"etcd-prefix=/ core=1 a=2:/x a=3:/y", "is listed twice or out of order"},
		{"etcd-prefix=/ core=1 a=2:", `invalid key ""`},
		{"etcd-prefix=/ core=1 a=2:x", `invalid key "x"`},
		{"etcd-prefix=/ core=1 a=2:/y,/x", `invalid key "/x"`},
		{"etcd-prefix=/ core=1 a=2:/x,/x", `invalid key "/x"`},
		{"etcd-prefix=/ core=1 a=2:/x\x00", `invalid key "/x\x00"`},
		{"etcd-prefix=/ core=1 a=2:/x/,/x/y", `/x/ (in group "a") overlaps with /x/y (in group "a")`},
		{"etcd-prefix=/ core=1 a=2:/x/ b=3:/x/y/", "overlaps with"},
		{"etcd-prefix=/ core=1 a=2:/x b=3:/x", "overlaps with"},
		{"etcd-prefix=/ core=1 a=02:/x", `not in canonical form: want "etcd-prefix=/ core=1 a=2:/x"`},
		{strings.Repeat("x", 40_000), "the routing table is too long: 40000 bytes, limit 32768"},
	} {
		_, err := Decode(c.text)
		require.ErrorContains(t, err, c.want, "%q", c.text)
		require.Less(t, len(err.Error()), 1000)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add("core=1")
	f.Add("etcd-prefix=/registry core=1 events=2:/registry/events,/registry/events/ pods=4:/registry/pods,/registry/pods/")
	f.Add("etcd-prefix=/ core=1 a=2:/x,/x/ b=3:/x0,/x00/")
	f.Add("etcd-prefix=/*/r core=1 a=2:/*/r/x,/*/r/x/")
	f.Fuzz(func(t *testing.T, text string) {
		table, err := Decode(text)
		if err != nil {
			return
		}
		if text != "" {
			require.Equal(t, text, table.String())
		}
		checkTable(t, table)
	})
}

func FuzzParse(f *testing.F) {
	f.Add(DefaultResourceGroups, DefaultEtcdPrefix)
	f.Add("/nodes#a;example.com/widgets#b;apps/services#core", "x//y")
	f.Add(DefaultResourceGroups, "x/*/")
	f.Fuzz(func(t *testing.T, flags, prefix string) {
		table, err := Parse(flags, prefix)
		if err != nil {
			return
		}
		again, err := Decode(table.String())
		require.NoError(t, err)
		require.Equal(t, table, again)
		checkTable(t, table)
	})
}

// checkTable checks the invariants of a Table's fields.
func checkTable(t *testing.T, table *Table) {
	t.Helper()
	require.Len(t, table.owners, len(table.borders))
	require.Empty(t, table.borders[0])
	root := ""
	if table.patternSpan != nil {
		root = Prefix(table.prefix).Root()
	}
	for i, border := range table.borders {
		key := append([]byte(root), border...)
		require.Equal(t, referenceOwner(table, key), table.owners[i])
		require.Equal(t, table.owners[i], table.Of(key))
		if i > 0 {
			require.Less(t, string(table.borders[i-1]), string(table.borders[i]))
			require.NotEqual(t, table.owners[i-1], table.owners[i])
		}
	}
}
