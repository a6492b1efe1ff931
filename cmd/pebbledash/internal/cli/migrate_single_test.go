package cli

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/migrate"
)

func TestMigrateResourceFlags(t *testing.T) {
	const events = "[{/events /registry/events/ [http://a:1 http://b:1]}]"
	for args, want := range map[string]string{
		"--from-overrides=/events#http://a:1;http://b:1":                  events,
		"--from-overrides='/events # a:1; b:1;',":                         events,
		`--from-overrides="/events#http://c:1, ev#http://a:1;http://b:1"`: events,
		"--from-overrides=/events#http://a:1|--from-overrides=/pods#b:1":  "[{/events /registry/events/ [http://a:1]} {/pods /registry/pods/ [http://b:1]}]",
		"--from-overrides=/events#http://a:1;b:1|--from-cacert=ca.crt":    "[http://a:1 https://b:1]",
		"--from-overrides=": "--from-overrides must not be empty",
		"--from-overrides=/events#http://a:1,http://b:1":                      "write each as group/resource#URL;URL",
		"--from-overrides=/events":                                            "a shell needs quotation marks",
		"--from-overrides=/events#http://root:secret@a:1":                     "without a user",
		"--from-overrides=/events#a":                                          "neither HOST:PORT nor",
		"--from-overrides=/leases#a:1":                                        "otherwise write coordination.k8s.io/leases",
		"--from-overrides=events.k8s.io/events#a:1":                           "otherwise write /events",
		"--from-overrides=example.com/widgets#a:1":                            "custom resources are always in --etcd-servers",
		"--resources='Lease, leases.coordination.k8s.io,'|--etcd-prefix=k8s/": "[{coordination.k8s.io/leases /k8s/leases/ []}]",
		`--resources="no,ing"`:                                                "[{/nodes /registry/minions/ []} {networking.k8s.io/ingresses /registry/ingress/ []}]",
		"--resources=ep,svc":                                                  "endpoints/ []} {/services /registry/services/specs/ []} {/services /registry/ranges/ []}]",
		"--resources=leeses":                                                  "check the spelling",
		"--resources=crd":                                                     "is no resource that kube-apiserver can keep",
		"--resources=widgets.example.com":                                     "custom resources",
		"--resources=,":                                                       "--resources must not be empty",
	} {
		var f migrateFlags
		var cfg migrate.Config
		fs := pflag.NewFlagSet("", pflag.ContinueOnError)
		f.add(fs)
		require.NoError(t, fs.Parse(strings.Split(args, "|")), args)
		err := f.resources.apply(fs, &f.from, &cfg)
		got := fmt.Sprint(cfg.Resources)
		if err != nil {
			got = err.Error()
		}
		require.Contains(t, got, want, args)
		require.NotContains(t, got, "secret@")
	}
}

// An override that is accepted means the same when it is written in kube-apiserver's form.
func FuzzParseOverride(f *testing.F) {
	f.Add("/events#http://a:1;https://b:1")
	f.Add("' leases # [::1]:1; '")
	f.Fuzz(func(t *testing.T, text string) {
		r, err := parseOverride(text, "/registry", &sideFlags{})
		if err != nil {
			return
		}
		again, err := parseOverride(r.Name+"#"+strings.Join(r.URLs, ";"), "/registry", &sideFlags{})
		require.NoError(t, err)
		require.Equal(t, r, again)
	})
}
