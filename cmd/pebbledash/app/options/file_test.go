package options

import (
	"encoding/binary"
	"errors"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/stretchr/testify/require"
)

// config returns the configuration that a file describes.
func config(t *testing.T, file string) *CompletedConfig {
	t.Helper()
	o, flags := allFlags()
	warnings, err := o.ApplyFile(flags, []byte(file))
	require.NoError(t, err, file)
	c := o.Complete(flags.Changed)
	require.Empty(t, c.Validate(), file)
	cfg := c.Config()
	cfg.Warnings = append(warnings, cfg.Warnings...)
	return cfg
}

func encodeUTF16(order binary.AppendByteOrder, s string) string {
	var b []byte
	for _, unit := range utf16.Encode([]rune(s)) {
		b = order.AppendUint16(b, unit)
	}
	return string(b)
}

// A configuration file means the same regardless of its encoding and layout.
func TestFileEncodingsAndLayouts(t *testing.T) {
	const plain = `name: infra-ä
data-dir: /var/lib/etcd
quota-backend-bytes: 9223372036854775807
listen-client-urls: http://10.0.0.1:2379,http://127.0.0.1:2379
client-transport-security:
  client-cert-auth: false
`
	want := config(t, plain)
	require.Equal(t, "infra-ä", want.Name)
	require.EqualValues(t, 9223372036854775807, want.QuotaBytes, "not rounded")
	replaced := func(pairs ...string) string { return strings.NewReplacer(pairs...).Replace(plain) }
	for name, file := range map[string]string{
		"byte order mark":         "\ufeff" + plain,
		"UTF-16, little endian":   encodeUTF16(binary.LittleEndian, "\ufeff"+plain),
		"UTF-16, big endian":      encodeUTF16(binary.BigEndian, "\ufeff"+plain),
		"Windows' ends of lines":  replaced("\n", "\r\n"),
		"trailing blanks":         replaced("\n", "  \t\n"),
		"tabs before values":      replaced(": ", ":\t"),
		"quotation marks":         replaced("infra-ä", `"infra-ä"`, "/var/lib/etcd", "'/var/lib/etcd'", "false", `"false"`, "9223372036854775807", "'9223372036854775807'"),
		"blanks in marks":         replaced("infra-ä", `" infra-ä "`, "http://10.0.0.1:2379,http://127.0.0.1:2379", "'http://10.0.0.1:2379, http://127.0.0.1:2379, '"),
		"capitals":                replaced("name", "Name", "data-dir", "DATA-DIR", "client-cert-auth", "Client-Cert-Auth", "client-transport", "Client-Transport"),
		"switches in other words": replaced("false", "No"),
		"a list":                  replaced("http://10.0.0.1:2379,http://127.0.0.1:2379", "[http://127.0.0.1:2379, http://10.0.0.1:2379]"),
		"JSON":                    `{"name": "infra-ä", "data-dir": "/var/lib/etcd", "quota-backend-bytes": 9223372036854775807, "listen-client-urls": "http://10.0.0.1:2379,http://127.0.0.1:2379"}`,
		"anchors":                 "x-base: &base {name: infra-ä}\n<<: *base\n" + replaced("name: infra-ä\n", ""),
		"a beginning and an end":  "---\n" + plain + "...\n",
	} {
		t.Run(name, func(t *testing.T) {
			have := config(t, file)
			if name == "anchors" {
				require.Equal(t, []string{"x-base has no effect: it is not a setting of Pebbledash or etcd"}, have.Warnings)
				have.Warnings = nil
			}
			require.Equal(t, want, have)
		})
	}
}

// A setting that is null or empty counts as absent, whatever its type.
func TestEmptyValuesCountAsNone(t *testing.T) {
	want := config(t, "")
	require.Equal(t, []string{"the configuration file is empty: all settings have their defaults"}, want.Warnings)
	want.Warnings = nil
	for _, empty := range []string{"", "null", "~", `""`, "' '", "[]", "{}", "[null, '']"} {
		var file strings.Builder
		_, flags := allFlags()
		for _, key := range []string{
			"name", "quota-backend-bytes", "enable-pprof", "watch-progress-notify-interval", "listen-client-urls", "cipher-suites",
			"log-outputs", "cors", "initial-cluster", "experimental-initial-corrupt-check", "proxy", "auto-compaction-retention",
		} {
			require.NotNil(t, flags.Lookup(key))
			file.WriteString(key + ": " + empty + "\n")
		}
		for _, section := range []string{"client-transport-security", "peer-transport-security"} {
			file.WriteString(section + ":\n  allowed-cn: " + empty + "\n  allowed-hostname: " + empty + "\n  cert-file: " + empty + "\n")
		}
		file.WriteString("discovery-config: {}\nsocket-options:\n")
		require.Equal(t, want, config(t, file.String()), empty)
	}
	// The exception is resource-groups. For backward compatibility, an empty string means "only the core group".
	require.Equal(t, "core=1", config(t, `resource-groups: ""`).Routes.String())
	require.Equal(t, want.Routes.String(), config(t, "resource-groups:").Routes.String())
}

func TestValuesOfAFile(t *testing.T) {
	for value, want := range map[string]bool{"true": true, "false": false} {
		require.Equal(t, want, config(t, "experimental-initial-corrupt-check: "+value).InitialCorruptCheck)
	}
	c := config(t, `
experimental-watch-progress-notify-interval: 5000000000
grpc-keepalive-timeout: 7s
snapshot-count: 18446744073709551615
quota-backend-bytes: 8e9
max-request-bytes: 0x200000
auto-compaction-retention: 1
name: 0123
peer-transport-security:
  peer-cert-file: peer.crt
  key-file: peer.key
  skip-client-san-verification: true
discovery-config:
  token: cluster
  client:
    endpoints: [a:1, b:1]
    secure: {server-name: c, insecure-transport: false}
    auth: {username: u, password: "p "}
`)
	require.Equal(t, "5s", c.WatchProgressNotifyInterval.String())
	require.Equal(t, "7s", c.KeepAlive.Timeout.String())
	require.Equal(t, uint64(18446744073709551615), c.SnapshotCount)
	require.EqualValues(t, 8_000_000_000, c.QuotaBytes)
	require.Equal(t, 2<<20, c.MaxRequestBytes)
	require.Equal(t, "1h0m0s", c.CompactionPeriod.String())
	require.Equal(t, "0123", c.Name)
	require.Equal(t, "peer.crt", c.PeerTLS.CertFile)
	require.False(t, c.PeerTLS.CheckAddress)
	require.Equal(t, []string{"a:1", "b:1"}, c.Discovery.Endpoints)
	require.Equal(t, "c", c.Discovery.ServerName)
	require.Equal(t, "u", c.Discovery.User)
	require.Equal(t, "p ", c.Discovery.Password)
	require.False(t, c.Discovery.Insecure)
	require.Empty(t, c.InitialCluster)
}

// Without advertise-client-urls the member advertises the URLs that it listens on.
func TestFileWithoutAdvertisedURLs(t *testing.T) {
	for listen, want := range map[string]string{
		"http://127.0.0.1:23900":                      "http://127.0.0.1:23900",
		"https://0.0.0.0:2379, https://10.0.0.1:2379": "https://192.0.2.7:2379,https://10.0.0.1:2379",
		"http://[::]:2379":                            "http://192.0.2.7:2379",
	} {
		o, flags := allFlags()
		o.HostAddress = func() string { return "192.0.2.7" }
		_, err := o.ApplyFile(flags, []byte("listen-client-urls: '"+listen+"'"))
		require.NoError(t, err)
		o.Complete(flags.Changed)
		require.Equal(t, want, o.Client.AdvertiseURLs.String())
	}
}

// The member advertises the machine's own address in the same cases as etcd does.
func TestAdvertisedHost(t *testing.T) {
	o, flags := allFlags()
	o.HostAddress = func() string { return "192.0.2.7" }
	require.NoError(t, flags.Parse([]string{
		"--listen-peer-urls=http://0.0.0.0:7001", "--listen-client-urls=http://0.0.0.0:7002", "--advertise-client-urls=http://localhost:2379",
	}))
	c := o.Complete(flags.Changed).Config()
	require.Equal(t, []string{"http://192.0.2.7:7001"}, Strings(c.AdvertisePeerURLs))
	require.Equal(t, "default=http://192.0.2.7:7001", c.InitialCluster)
	require.Equal(t, []string{"http://192.0.2.7:7002"}, Strings(c.AdvertiseClientURLs))
}

// The error for a bad configuration file states the cause and the line number.
func TestFileErrors(t *testing.T) {
	for _, bad := range []struct{ file, want string }{
		{"name: a\npeer-transport-security:\n\tcert-file: x\n", "line 3 is indented with a tab, but YAML needs spaces"},
		{encodeUTF16(binary.LittleEndian, "name: a\n"), "contains NUL bytes, so it may be in UTF-16"},
		{"name: f\xfcr", "line 1 is not in UTF-8"},
		{"name: a\ndata-dir:\u00a0b", "line 2 has a non-breaking space"},
		{"```yaml\nname: a\n```\n", "line 1 is a Markdown code fence, not YAML"},
		{"ETCD_NAME=a\nETCD_DATA_DIR=/data\n", `line 1: the file must be a YAML mapping, such as "name: value"`},
		{"name: a\nlisten-client-url: http://a:1", "line 2: listen-client-url: there is no such key; did you mean listen-client-urls?"},
		{"peer-transport-security:\n  cert_file: a", "peer-transport-security.cert_file: there is no such key; did you mean peer-transport-security.cert-file?"},
		{"Name: a\nname: b", "line 2: name: sets the same flag as Name"},
		{"name: “a”\nmax-txn-ops: “7”", `line 2: max-txn-ops: --max-txn-ops must be a whole number, 0 or more, not "“7”"`},
		{"a: &a [*a]\nname: *a", "name: a list must not contain other lists or maps"},
	} {
		o, flags := allFlags()
		_, err := o.ApplyFile(flags, []byte(bad.file))
		require.ErrorContains(t, err, bad.want, bad.file)
	}
}

func FuzzApplyFile(f *testing.F) {
	for _, seed := range []string{
		"name: a\nclient-transport-security: {auto-tls: true}\n", "\xff\xfen\x00", "a: &a [*a]\nname: *a", "<<: &a {<<: *a}", "a: &a\n  <<: *a\n", "? [a]\n: b",
		"quota-backend-bytes: 1e999\nsnapshot-count: -0x1", "discovery-config:\n  client: {auth: {token: t}}", "---\n---\n", "\ttab: 1",
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, file []byte) {
		o, flags := allFlags()
		if _, err := o.ApplyFile(flags, file); err == nil {
			o.Complete(flags.Changed).Validate()
		}
	})
}

// Quotes and blanks around the value of an environment variable are ignored. Some programs keep these characters when
// they load an environment file.
func TestVariablesIgnoreQuotesAndBlanks(t *testing.T) {
	want, errs := parse(nil, []string{"ETCD_NAME=a", "ETCD_LISTEN_PEER_URLS=http://127.0.0.1:1", "ETCD_MAX_TXN_OPS=7"})
	require.Empty(t, errs)
	for name, environ := range map[string][]string{
		"byte order mark": {"\ufeffETCD_NAME=a", "ETCD_LISTEN_PEER_URLS=http://127.0.0.1:1", "ETCD_MAX_TXN_OPS=7"},
		"export":          {"export ETCD_NAME=a", "ETCD_LISTEN_PEER_URLS=http://127.0.0.1:1", "ETCD_MAX_TXN_OPS=7"},
		"ends of lines":   {"ETCD_NAME=a\r", "ETCD_LISTEN_PEER_URLS=http://127.0.0.1:1\r", "ETCD_MAX_TXN_OPS=7\r"},
		"quotation marks": {`ETCD_NAME="a"`, "ETCD_LISTEN_PEER_URLS='http://127.0.0.1:1'", `ETCD_MAX_TXN_OPS="7" `},
		"blanks":          {"ETCD_NAME =a ", "\tETCD_LISTEN_PEER_URLS= http://127.0.0.1:1,", "ETCD_MAX_TXN_OPS=7\t"},
	} {
		have, errs := parse(nil, environ)
		require.Empty(t, errs, name)
		have.Warnings = nil
		require.Equal(t, want, have, name)
	}
	_, errs = parse(nil, []string{"ETCD_DATA_DIR=/var/lib/etcd\t # the fast disk", "ETCD_DISCOVERY_PASSWORD=a #b", "ETCD_RESOURCE_GROUPS=events#events"})
	require.Len(t, errs, 1)
	require.ErrorContains(t, errs[0], "ETCD_DATA_DIR: the value contains a comment")
	require.NotContains(t, errs[0].Error(), "fast disk", "the text might be part of a password")
	c, errs := parse(nil, []string{"etcd_name=a", "ETCD_DISCOVERY_PASSWORD=\"\""})
	require.Empty(t, errs)
	require.Equal(t, "unrecognized environment variable etcd_name: did you mean ETCD_NAME?", c.Warnings[0])
	require.NotContains(t, strings.Join(c.Warnings, ""), `""`)
}

// ETCD_CONFIG_FILE is cleaned like every other variable.
func TestConfigFileVariable(t *testing.T) {
	for variable, want := range map[string]string{
		"ETCD_CONFIG_FILE=/etcd.yaml":        "/etcd.yaml",
		"\ufeffETCD_CONFIG_FILE=/etcd.yaml":  "/etcd.yaml",
		"export ETCD_CONFIG_FILE=/etcd.yaml": "/etcd.yaml",
		"ETCD_CONFIG_FILE = /etcd.yaml":      "/etcd.yaml",
		"ETCD_CONFIG_FILE='/etcd.yaml'\r":    "/etcd.yaml",
		"ETCD_CONFIG_FILE=''":                "",
	} {
		t.Run(variable, func(t *testing.T) {
			o, flags := allFlags()
			warnings, err := ApplyEnv(flags, []string{variable})
			require.NoError(t, err)
			require.Equal(t, want, o.Global.ConfigFile)
			require.Empty(t, warnings)
		})
	}
}

func TestNearest(t *testing.T) {
	names := []string{"name", "data-dir", "cert-file", "initial-cluster"}
	for given, want := range map[string]string{
		"nam": "name", "datadir": "data-dir", "certfile": "cert-file", "initial-clutser": "initial-cluster", "note": "", "member-name": "", "": "",
	} {
		require.Equal(t, want, nearest(given, names), given)
	}
}

// A configuration file must restrict the accepted certificates at least as much as the same file does in etcd.
func TestFileRestrictsAllowedCertificates(t *testing.T) {
	cfg := config(t, `
listen-client-urls: https://127.0.0.1:2379
advertise-client-urls: https://127.0.0.1:2379
client-transport-security: {cert-file: a.crt, key-file: a.key, trusted-ca-file: ca.crt, allowed-cn: ["Acme, Inc.", 'the "other"']}
ClientTLSInfo: {CRLFile: revoked.crl, TrustedCAFile: ca.crt}
`)
	require.Equal(t, []string{"Acme, Inc.", `the "other"`}, cfg.TLS.AllowedNames)
	require.Equal(t, "revoked.crl", cfg.TLS.CRLFile)

	o, flags := allFlags()
	_, err := o.ApplyFile(flags, []byte("{PeerTLSInfo: {CRLFile: a.crl}, peer-crl-file: a.crl}"))
	require.NoError(t, err, "both keys name the same file")
}

func TestDurationWithoutUnit(t *testing.T) {
	for value, warnings := range map[string]int{"300": 1, "0": 0, "300s": 0, "500us": 0, "300000000000": 0} {
		require.Len(t, config(t, "corrupt-check-time: "+value).Warnings, warnings, value)
	}
}

// etcd admits fewer callers with each of these files than a reader would expect.
func TestFileThatEtcdReadsDifferently(t *testing.T) {
	const tls = "{cert-file: a.crt, key-file: a.key, trusted-ca-file: ca.crt"
	for file, want := range map[string]string{
		"ClientTLSInfo: {AllowedCN: a}":                                                  "use client-transport-security.allowed-cn",
		"PeerTLSInfo: {AllowedHostname: a}":                                              "use peer-transport-security.allowed-hostname",
		"client-cert-auth: true\nclient-transport-security: " + tls + "}":                "write it as client-transport-security.client-cert-auth",
		"peer-skip-client-san-verification: true\npeer-transport-security: " + tls + "}": "write it as peer-transport-security.skip-client-san",
		"peer-transport-security: " + tls + ", allowed-cn: ['']}":                        "--peer-cert-allowed-cn is empty",
	} {
		o, flags := allFlags()
		_, err := o.ApplyFile(flags, []byte(file))
		require.ErrorContains(t, errors.Join(append(o.Complete(flags.Changed).Validate(), err)...), want)
	}
	require.Equal(t, []string{"a,b"}, config(t, "peer-transport-security: "+tls+", allowed-hostname: ['a,b']}").PeerTLS.AllowedHosts)
}
