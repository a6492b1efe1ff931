package options

import (
	"flag"
	"fmt"
	"maps"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

// otherDefaults are the flags whose defaults differ from etcd's, and why.
var otherDefaults = map[string]string{
	"cors":            "no web page may use the API unless the flag names it",
	"initial-cluster": "it follows from --name and --initial-advertise-peer-urls",
}

// versionRange shortens a list of consecutive versions to its ends.
func versionRange(list string) string {
	if v := strings.Split(list, ","); len(v) > 1 && strings.Contains("3.4,3.5,3.6,3.7", list) {
		return v[0] + "–" + v[len(v)-1]
	}
	return list
}

// TestAllEtcdFlagsAndKeys checks every flag and configuration key of etcd 3.4 and later. Each must exist here, accept
// etcd's default, and appear in docs/flags.md. Run with -rewrite to regenerate docs/flags.md.
func TestAllEtcdFlagsAndKeys(t *testing.T) {
	// etcdfiles/names.sh generates this list.
	list, err := os.ReadFile("etcdfiles/names.txt")
	require.NoError(t, err)
	var flagRows, ignoredRows, keyRows strings.Builder
	var renamed []string
	ignored := map[string][]string{}
	o, flags := allFlags()
	for line := range strings.Lines(string(list)) {
		fields := strings.SplitN(strings.TrimSpace(line), " ", 4)
		kind := fields[0]
		name := fields[1]
		versions := versionRange(fields[2])
		if kind == "key" {
			usual := strings.NewReplacer("client-transport-security.", "", "peer-transport-security.", "peer-").Replace(name)
			if meaning := meaningOf(t, flags, name); meaning != "`--"+usual+"`" {
				fmt.Fprintf(&keyRows, "| `%s` | %s | %s |\n", name, versions, meaning)
			}
			continue
		}
		f := flags.Lookup(name)
		if !assertFound(t, f, name) {
			continue
		}
		if len(fields) == 4 && !isCommandFlag(name) {
			require.NoError(t, flags.Set(name, fields[3]))
		}
		value := ""
		if f.DefValue != "" && f.DefValue != "[]" {
			value = "`" + f.DefValue + "`"
		}
		usage := strings.ToUpper(f.Usage[:1]) + strings.TrimSuffix(f.Usage[1:], ".") + "."
		if why := otherDefaults[name]; why != "" {
			usage += " etcd has another default; here " + why + "."
		}
		switch effect, reason, _ := strings.Cut(usage, ": "); {
		case effect == "No effect", effect == "Has no effect":
			ignored[reason] = append(ignored[reason], "`--"+name+"`")
		case usage == "Is now called --"+strings.TrimPrefix(name, "experimental-")+".":
			renamed = append(renamed, "`--"+name+"`")
		default:
			fmt.Fprintf(&flagRows, "| `--%s` | %s | %s | %s |\n", name, versions, value, strings.ReplaceAll(usage, "|", "\\|"))
		}
	}
	for _, reason := range slices.Sorted(maps.Keys(ignored)) {
		fmt.Fprintf(&ignoredRows, "| %s | %s |\n", strings.Join(ignored[reason], ", "), strings.TrimSuffix(reason, "."))
	}
	require.Empty(t, o.Complete(flags.Changed).Validate(), "all defaults at once")

	page := `# The flags of etcd

This page lists every flag of etcd 3.4 to 3.7, and what it does in Pebbledash. Each flag is also a
variable (` + "`--data-dir`" + ` is ` + "`ETCD_DATA_DIR`" + `) and a key of ` + "`--config-file`" + `. ` + "`pebbledash --help`" + ` also
lists the flags that etcd does not have.

| flag | etcd | default | effect |
| --- | --- | --- | --- |
` + flagRows.String() + `
These flags work like those without "experimental-": ` + strings.Join(renamed, ", ") + `.

## Flags without effect

| flags | reason |
| --- | --- |
` + ignoredRows.String() + `
## Keys of the configuration file

A key has the name of its flag. TLS keys are below ` + "`client-transport-security`" + `, or without "peer-" below
` + "`peer-transport-security`" + `. These keys differ:

| key | etcd | flag |
| --- | --- | --- |
` + keyRows.String() + `
An unknown key has no effect, as in etcd, and is logged. A key that looks like a misspelt one is an
error. An empty value is ignored. If ` + "`advertise-client-urls`" + ` is missing, the member advertises the
URLs on which it listens.
`
	const file = "../../../../docs/flags.md"
	if r := flag.Lookup("rewrite"); r != nil && r.Value.String() == "true" {
		require.NoError(t, os.WriteFile(file, []byte(page), 0o644))
	}
	have, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, page, string(have), "docs/flags.md is old: run go test ./cmd/pebbledash/app/options -args -rewrite")
}

// TestDefaultsOfEtcd checks that flags have the defaults of etcd 3.7.
func TestDefaultsOfEtcd(t *testing.T) {
	// The tests in cmd/pebbledash/e2e/etcdctl verify this list against the real etcd.
	list, err := os.ReadFile("etcdfiles/flags.txt")
	require.NoError(t, err)
	_, flags := allFlags()
	for line := range strings.Lines(string(list)) {
		name, standard, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		f := flags.Lookup(name)
		if assertFound(t, f, name) && otherDefaults[name] == "" && standard != "" && !strings.HasPrefix(standard, "$") {
			require.Equal(t, normalize(standard), normalize(f.DefValue), "--%s has another default", name)
		}
	}
}

// allFlags returns new options and their flags, set up as in the command.
func allFlags() (*Options, *pflag.FlagSet) {
	o := New()
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	for _, fs := range o.Flags().FlagSets {
		flags.AddFlagSet(fs)
	}
	o.Obsolete.AddFlags(flags)
	return o, flags
}

// meaningOf describes the effect of a configuration key. The path consists of the key's sections and its name, joined
// by dots.
func meaningOf(t *testing.T, flags *pflag.FlagSet, path string) string {
	t.Helper()
	parts := strings.Split(path, ".")
	s := rootSection
	for _, part := range parts[:len(parts)-1] {
		inner, ok := s.sections[part]
		require.True(t, ok, path)
		s = inner
	}
	key := parts[len(parts)-1]
	if why := s.ignoredKeys[key]; why != "" {
		return "No effect: " + why + "."
	}
	f := (&fileReader{fs: flags}).lookup(key, s)
	if !assertFound(t, f, path) {
		return ""
	}
	return "`--" + f.Name + "`"
}

func assertFound(t *testing.T, f *pflag.Flag, name string) bool {
	t.Helper()
	if f == nil {
		t.Errorf("--%s of etcd is missing", name)
	}
	return f != nil
}

// normalize returns a default value in canonical form, so that 1m equals 1m0s.
func normalize(v string) string {
	if v == "math.MaxUint32" { // etcd prints the constant's name, not its value
		v = strconv.Itoa(math.MaxUint32)
	}
	if v == "0s" {
		return "0"
	}
	v = strings.TrimSuffix(strings.TrimSuffix(v, "0s"), "0m")
	return strings.Trim(v, "[]")
}

func TestNoopFlagsAreSorted(t *testing.T) {
	require.True(t, slices.IsSortedFunc(noopFlags, func(a, b noopFlag) int {
		return strings.Compare(a.name, b.name)
	}))
}

// TestConfigFile reads etcd's sample configuration file, and checks that invalid files are refused.
func TestConfigFile(t *testing.T) {
	read := func(t *testing.T, file string) (*Options, error) {
		t.Helper()
		o, flags := allFlags()
		_, err := o.ApplyFile(flags, []byte(file))
		return o, err
	}
	file, err := os.ReadFile("etcdfiles/etcd.conf.yml")
	require.NoError(t, err)
	o, err := read(t, string(file))
	require.NoError(t, err)
	completed := o.Complete(func(flag string) bool { return flag != "join" })
	require.Empty(t, completed.Validate())
	c := completed.Config()
	require.Equal(t, "infra1", c.Name)
	require.EqualValues(t, 4294967296, c.QuotaBytes)
	require.Equal(t, []string{"https://10.0.1.10:2379", "https://127.0.0.1:2379"}, Strings(c.ListenClientURLs))
	require.Equal(t, "/etc/etcd/server.crt", c.TLS.CertFile)
	require.Equal(t, "/etc/etcd/peer.crt", c.PeerTLS.CertFile)
	require.Equal(t, "/etc/etcd/ca.crt", c.TLS.TrustedCAFile)
	require.Equal(t, "1h0m0s", c.CompactionPeriod.String())
	require.Equal(t, "10m0s", c.WatchProgressNotifyInterval.String())
	require.Len(t, c.TLS.CipherSuites, 2)
	require.Contains(t, strings.Join(c.Warnings, "\n"), "--max-wals has no effect: ")

	for _, bad := range []struct{ file, want string }{
		{"nam: a", `nam: there is no such key`},
		{"name: a\nname: b", "already defined"},
		{"heartbeat-interval: fast", `"fast" is not a duration`},
		{"client-transport-security:\n  certfile: a", "client-transport-security.certfile: there is no such key"},
		{"client-transport-security: a", "client-transport-security must be a YAML mapping"},
		{"name: {a: b}", "name: the setting must be a single value or a list, not a map"},
		{"[", "yaml"},
	} {
		_, err := read(t, bad.file)
		require.ErrorContains(t, err, bad.want, bad.file)
	}
}
