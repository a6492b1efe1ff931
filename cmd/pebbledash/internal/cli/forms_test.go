package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
	cliflag "k8s.io/component-base/cli/flag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/storage/route"
)

// A form is a value as people type it. It must mean the same as a plain text, or be refused if that is empty.
type form struct{ typed, plain string }

var (
	durationForms = []form{
		{"7d", "168h"},
		{"1d12h", "36h"},
		{"1w", "168h"},
		{"1.5 hours", "90m"},
		{"2 Days", "48h"},
		{"24H", "24h"},
		{"1,5h", ""},
		{"0,5h", ""},
		{"3M", ""},
		{"1y", ""},
		{"7dd", ""},
		{"d", ""},
	}
	sizeForms = []form{
		{"16Mi", "16777216"},
		{"16MiB", "16777216"},
		{"16 mib", "16777216"},
		{"0.5Gi", "536870912"},
		{"1,5Gi", ""},
		{"16,777,216", ""},
		{"16Mx", ""},
		{"0.5", ""},
	}
	// nameForms are spellings of resources.
	nameForms = []form{
		{"Secret", "secrets"},
		{"no", "nodes"},
		{"minions", "nodes"},
		{"deploy.v1.apps", "deployments"},
		{"widgets.example.com", "example.com/widgets"},
		{"/registry/pods", ""},
	}
)

// A listFlag takes values by name. a and b are two names, and x and y are two values.
type listFlag struct {
	name, a, b, x, y string
	values           []form
	namesResources   bool
}

var listFlags = []listFlag{
	{"history-retention", "pods", "secrets", "1h", "2h", durationForms, true},
	{"history-max-bytes", "pods", "secrets", "2Mi", "3Mi", sizeForms, true},
	{"watch-cache-sizes", "pods", "secrets", "1", "2", nil, true},
	{"resource-max-inflight", "pods", "secrets", "1", "2", nil, true},
	{"resource-groups", "pods", "secrets", "x", "y", nil, true},
	{"control-plane-quota-bytes", "/a", "/b", "2Mi", "3Mi", sizeForms, false},
	{"group-quota-backend-bytes", "pods", "events", "2Mi", "3Mi", sizeForms, false},
}

// A way sets a flag to some values, which count as repeats or as the elements of a list.
type way func(t *testing.T, flag string, values []string) (args, environ []string)

func inFile(t *testing.T, text string) (args, environ []string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "config.yaml")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return []string{"--config-file=" + path}, nil
}

var ways = map[string]way{
	"flag": func(_ *testing.T, flag string, values []string) (args, _ []string) {
		for _, v := range values {
			args = append(args, "--"+flag+"="+v)
		}
		return args, nil
	},
	"variable": func(_ *testing.T, flag string, values []string) (_, environ []string) {
		return nil, []string{"ETCD_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_")) + "=" + strings.Join(values, ",")}
	},
	"file": func(t *testing.T, flag string, values []string) (args, environ []string) {
		t.Helper()
		return inFile(t, fmt.Sprintf("%s: %s\n", flag, strings.Join(values, ",")))
	},
	"file with a list": func(t *testing.T, flag string, values []string) (args, environ []string) {
		t.Helper()
		return inFile(t, fmt.Sprintf("%s:\n- %s\n", flag, strings.Join(values, "\n- ")))
	},
}

// startConfig returns the configuration with which the server would start, without the parts that hold the typed texts.
func startConfig(t *testing.T, set way, flag string, values ...string) (c *options.CompletedConfig, err error) {
	t.Helper()
	args, environ := set(t, flag, values)
	err = Execute(t.Context(), func(_ context.Context, cfg *options.CompletedConfig) error {
		c = cfg
		return nil
	}, append([]string{}, args...), environ, io.Discard, io.Discard)
	if err != nil {
		return nil, err
	}
	c.Flags = cliflag.NamedFlagSets{}
	c.ResourceGroups = ""
	c.Warnings = slices.DeleteFunc(c.Warnings, func(w string) bool { return strings.HasPrefix(w, "using the configuration file") })
	for _, settings := range []route.ResourceSettings{c.WatchCacheSizes, c.ResourceMaxInflight} {
		for i := range settings {
			settings[i].Resource = ""
		}
		slices.SortFunc(settings, func(a, b route.ResourceSetting) int { return strings.Compare(a.Path, b.Path) })
	}
	return c, nil
}

// requireMeaning checks in each way that the typed values mean the same as the plain one, and bring no other warning.
func requireMeaning(t *testing.T, flag, plain string, typed ...string) {
	t.Helper()
	for name, set := range ways {
		got, err := startConfig(t, set, flag, typed...)
		if plain == "" {
			require.ErrorContains(t, err, flag, "%q in a %s", typed, name)
			continue
		}
		want, wantErr := startConfig(t, set, flag, plain)
		require.NoError(t, wantErr, "--%s=%s", flag, plain)
		require.NoError(t, err, "%s %q in a %s", flag, typed, name)
		require.Equal(t, want, got, "%s %q in a %s", flag, typed, name)
	}
}

// TestTypedForms runs the tables of forms against each flag of the server that takes them.
func TestTypedForms(t *testing.T) {
	numFlags := 0
	NewCommand(nil, nil).Flags().VisitAll(func(f *pflag.Flag) {
		isList := slices.ContainsFunc(listFlags, func(l listFlag) bool { return l.name == f.Name })
		require.True(t, isList || !strings.Contains(f.Usage, "#"), "--%s is missing in listFlags", f.Name)
		var forms []form
		switch {
		case f.Value.Type() == "duration", strings.HasSuffix(f.Name, "-retention"):
			forms = durationForms
		case strings.HasSuffix(f.Name, "-bytes") && f.Name != "group-quota-backend-bytes":
			forms = sizeForms
		case strings.HasSuffix(f.Name, "-mib"):
			forms = []form{{"16Mi", "16"}, {"0.5Gi", "512"}, {"1,5Gi", ""}, {"1Ki", ""}}
		case f.Name == "election-timeout":
			forms = []form{{"2s", "2000"}, {"1500ms", "1500"}, {"1.0005s", ""}}
		case f.Name == "heartbeat-interval":
			forms = []form{{"50ms", "50"}, {"0.1s", "100"}}
		case f.Name == "auth-token-ttl":
			forms = []form{{"5m", "300"}, {"1d", "86400"}, {"1500ms", ""}}
		}
		for _, form := range forms {
			requireMeaning(t, f.Name, form.plain, form.typed)
		}
		numFlags += min(len(forms), 1)
	})
	require.Greater(t, numFlags, 25)
}

func TestTypedLists(t *testing.T) {
	for _, l := range listFlags {
		ax := l.a + "#" + l.x
		by := l.b + "#" + l.y
		both := ax + "," + by
		requireMeaning(t, l.name, both, ax, by)
		requireMeaning(t, l.name, both, l.a+"#"+l.y, by, ax)
		for _, typed := range []string{ax + ";" + by, ax + ", " + by + ",", l.a + "=" + l.x + "," + by} {
			requireMeaning(t, l.name, both, typed)
		}
		one, err := startConfig(t, ways["flag"], l.name, by)
		require.NoError(t, err)
		two, err := startConfig(t, ways["flag"], l.name, both)
		require.NoError(t, err)
		require.NotEqual(t, one, two, "the comparison must notice a dropped element of --%s", l.name)
		require.Empty(t, two.Warnings)

		for _, form := range l.values {
			if form.plain != "" {
				requireMeaning(t, l.name, l.a+"#"+form.plain, l.a+"#"+form.typed)
			} else if !strings.HasPrefix(form.typed, "0,") { // pods#0,5h is a list of two.
				requireMeaning(t, l.name, "", l.a+"#"+form.typed)
			}
		}
		for _, form := range nameForms {
			if l.namesResources && form.plain != "" {
				requireMeaning(t, l.name, form.plain+"#"+l.x, form.typed+"#"+l.x)
			} else if l.namesResources {
				requireMeaning(t, l.name, "", form.typed+"#"+l.x)
			}
		}
	}
	requireMeaning(t, "history-retention", "72h,secrets#0", "secrets#0", "1h", "3d")
	requireMeaning(t, "history-retention", "v1.example.com/widgets#0,example.com/widgets#0", "widgets.v1.example.com#0")
}

// As in etcd, a repeat replaces these lists.
func TestReplacedListsAreReported(t *testing.T) {
	for _, flag := range []string{"listen-peer-urls", "listen-metrics-urls", "cors", "host-whitelist"} {
		c, err := startConfig(t, ways["flag"], flag, "http://127.0.0.1:1", "http://127.0.0.1:2")
		require.NoError(t, err)
		require.Contains(t, strings.Join(c.Warnings, "\n"), "to keep http://127.0.0.1:1, add it", flag)
		c, err = startConfig(t, ways["flag"], flag, "http://127.0.0.1:1", "http://127.0.0.1:1,http://127.0.0.1:2")
		require.NoError(t, err)
		require.Empty(t, c.Warnings, flag)
	}
}

// The commands take the same forms as the server.
func TestTypedFormsOfCommands(t *testing.T) {
	numFlags := 0
	var visit func(*cobra.Command)
	visit = func(cmd *cobra.Command) {
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if f.Name == "resource-groups" || f.Name == "kind" {
				require.NoError(t, errors.Join(f.Value.Set("a"), f.Value.Set("b")))
				require.Equal(t, "a, b", f.Value.String(), cmd.CommandPath())
			}
			if f.Value.Type() != "duration" {
				return
			}
			numFlags++
			for _, form := range durationForms {
				err := f.Value.Set(form.typed)
				require.Equal(t, form.plain == "", err != nil, "%s --%s=%s", cmd.CommandPath(), f.Name, form.typed)
				if want, _ := time.ParseDuration(form.plain); err == nil {
					require.Equal(t, want.String(), f.Value.String())
				}
			}
		})
		for _, below := range cmd.Commands() {
			visit(below)
		}
	}
	for _, cmd := range NewCommand(nil, nil).Commands() {
		visit(cmd)
	}
	require.Greater(t, numFlags, 20)
}
