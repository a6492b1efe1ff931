package route

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSpellings(t *testing.T) {
	for want, spellings := range map[string]string{
		"minions":             "node nodes Nodes no minions /nodes /node nodes. core/nodes v1/nodes nodes.v1",
		"pods":                "pod Pod PODS po",
		"services/specs":      "service services svc /services services/specs",
		"services/endpoints":  "endpoints endpoint Endpoints ep services/endpoints",
		"ingress":             "ingress /ingress apps/ingress ingresses ingresses.networking.k8s.io ingress.extensions networking.k8s.io/ingress",
		"controllers":         "replicationcontroller replicationControllers rc controllers",
		"networkpolicies":     "networkpolicy NetworkPolicy networkpolicies.networking.k8s.io",
		"storageclasses":      "storageclass storageclasses.storage.k8s.io",
		"deployments":         "deployments.apps apps/deployments deployment.apps Apps/Deployment deployments.v1.apps",
		"leases":              "lease leases.coordination.k8s.io coordination.k8s.io/leases",
		"ipaddresses":         "ip ipaddress",
		"events":              "event /events events.events.k8s.io events.k8s.io/events",
		"example.com/widgets": "widgets.example.com example.com/widgets Widgets.Example.com",

		"apiextensions.k8s.io/customresourcedefinitions": "crd customresourcedefinition customresourcedefinitions.apiextensions.k8s.io",
		"apiregistration.k8s.io/apiservices":             "apiservice apiservices.apiregistration.k8s.io apiregistration.k8s.io/apiservices",
		"volumeattributesclasses":                        "vac",
		"serving.knative.dev/services":                   "services.serving.knative.dev",
		"v2.example.com/gadgets":                         "gadgets.v2.example.com",
	} {
		for spelling := range strings.FieldsSeq(spellings) {
			settings, warnings, err := ParseResourceSettingsWithWarnings(spelling+"#1", 0, 1)
			require.NoError(t, err, spelling)
			require.Equal(t, want+"/", settings[0].Path, spelling)
			require.Empty(t, warnings, spelling)
			require.Equal(t, "etcd-prefix=/registry core=1 g=2:/registry/"+want+",/registry/"+want+"/", mustParse(t, spelling+"#g").String())
		}
	}
}

func TestSettingsAreObeyedOrReported(t *testing.T) {
	for _, c := range []struct {
		flag         string
		want         map[string]int
		warning, err string
	}{
		{flag: "events#0,events.events.k8s.io#0,event#0", want: map[string]int{"events/": 0}},
		{flag: "events#1,events.events.k8s.io#2", want: map[string]int{"events/": 2}},
		{flag: "nodes#1,minions#2", want: map[string]int{"minions/": 2}},
		{flag: "pod#1,Pods#2", want: map[string]int{"pods/": 2}},
		{flag: "pods#1,po#2", want: map[string]int{"pods/": 2}},
		{flag: "widgets.v1.example.com#1", want: map[string]int{"example.com/widgets/": 1, "v1.example.com/widgets/": 1}},
		{flag: "widget.v1.example.com#1", want: map[string]int{"example.com/widget/": 1, "v1.example.com/widget/": 1}, warning: "by its plural"},
		{flag: "widgets#1", want: map[string]int{"widgets/": 1}, warning: "give a custom resource its API group"},
		{flag: "deploymnts.apps#1", want: map[string]int{"deploymnts/": 1}, warning: "check the spelling"},
		{flag: "apps/nodes#1", want: map[string]int{"nodes/": 1}, warning: "names the wrong API group"},
		{flag: "widget.example.com#1", want: map[string]int{"example.com/widget/": 1}, warning: "by its plural"},
		{flag: "deployments.app#1", err: `"deployments.app" is read as resource "app/deployments": unknown API group`},
		{flag: "/registry/pods#1", err: "is a key, not a resource"},
	} {
		settings, warnings, err := ParseResourceSettingsWithWarnings(c.flag, 0, 9)
		if c.err != "" {
			require.ErrorContains(t, err, c.err, c.flag)
			continue
		}
		require.NoError(t, err, c.flag)
		got := map[string]int{}
		for _, s := range settings {
			got[s.Path] = s.Value
		}
		require.Equal(t, c.want, got, c.flag)
		require.Equal(t, c.warning == "", len(warnings) == 0, c.flag)
		require.Contains(t, strings.Join(warnings, "\n"), c.warning, c.flag)
	}
}

// The routes of a cluster never change, so a flag that was valid keeps its table. A warning says what a name matches.
func TestRoutesKeepTheirMeaning(t *testing.T) {
	for _, c := range []struct{ flag, sameAs, warning string }{
		{"pods#a;pods#b", "pods#b", ""},
		{"nodes#a, /nodes#b;", "nodes#b", ""},
		{"widgets.v1.example.com#a", "v1.example.com/widgets#a", "write widgets.example.com"},
		{"nodes#a;no#b", "nodes#a;no#b", "no#b is ignored, because nodes#a also names the resource nodes"},
	} {
		table, warnings, err := ParseWithWarnings(c.flag, DefaultEtcdPrefix)
		require.NoError(t, err)
		require.Equal(t, mustParse(t, c.sameAs).String(), table.String())
		require.Equal(t, c.warning == "", len(warnings) == 0, c.flag)
		require.Contains(t, strings.Join(warnings, "\n"), c.warning)
	}
}

func TestKubectlName(t *testing.T) {
	for path, want := range map[string]string{
		"minions": "nodes", "services/specs": "services", "ingress": "ingresses", "example.com/widgets": "widgets.example.com",
		"apiextensions.k8s.io/customresourcedefinitions": "customresourcedefinitions.apiextensions.k8s.io", OtherName: OtherName,
	} {
		require.Equal(t, want, KubectlName(path))
		resolved, err := Resolve(want)
		require.NoError(t, err)
		require.Equal(t, path, resolved)
	}
}

// Released versions have stored these texts.
func TestLiteralTables(t *testing.T) {
	for flag, text := range map[string]string{
		"pod#pods":           "etcd-prefix=/registry core=1 pods=2:/registry/pod,/registry/pod/",
		"pod#a;pods#a":       "etcd-prefix=/x/* core=1 a=2:/x/*/pod,/x/*/pod/,/x/*/pods,/x/*/pods/",
		"no#n;pod#a;pods#b":  "etcd-prefix=/ core=1 a=2:/pod,/pod/ b=3:/pods,/pods/ n=4:/no,/no/",
		"pod#core;event#all": "etcd-prefix=/ core=1 all=2:/event,/event/",
	} {
		stored, err := Decode(text)
		require.NoError(t, err)
		require.True(t, stored.IsLiteralFor(flag), flag)
		require.False(t, stored.IsLiteralFor("pods#pods"), flag)
		require.False(t, mustParse(t, flag).IsLiteralFor(flag), flag)
	}
}

// FuzzSpellings checks that a flag which is valid with literal names stays valid, and has the same groups.
func FuzzSpellings(f *testing.F) {
	for _, seed := range []string{"pod#1;pods#2;po#3", "apps/services#1;service#2", "Deployments.v1.apps#1", "ingress#1;ing#2", "apps/node#1;apps/nodes#2"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, flag string) {
		table, err := Parse(flag, DefaultEtcdPrefix)
		literal, isLiteral := parseLiteral(flag, DefaultEtcdPrefix)
		if isLiteral {
			require.NoError(t, err)
			require.Equal(t, literal.Groups(), table.Groups())
			require.NotEqual(t, literal.Equal(table), literal.IsLiteralFor(flag))
		}
		settings, _ := ParseResourceSettings(strings.ReplaceAll(flag, ";", ","), 0, 9)
		seen := map[string]bool{}
		for _, s := range settings {
			require.False(t, seen[s.Path])
			seen[s.Path] = true
		}
	})
}

// A name that matches real keys if it is taken literally keeps these keys.
func TestLiteralBuiltinPaths(t *testing.T) {
	isBuiltin := map[string]bool{}
	names := slices.Collect(maps.Keys(plurals()))
	for _, plural := range plurals() {
		path, err := PathOf(plural)
		require.NoError(t, err)
		isBuiltin[path] = true
		names = append(names, path)
	}
	for _, name := range names {
		spellings := []string{name}
		for _, group := range builtinGroups {
			spellings = append(spellings, group+"/"+name)
		}
		for _, spelling := range spellings {
			if literal, _ := PathOf(spelling); isBuiltin[literal] {
				path, err := Resolve(spelling)
				require.NoError(t, err)
				require.Equal(t, literal, path, spelling)
			}
		}
	}
}
