package refusals

import (
	"encoding/json"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// role is the flag that names a listener.
type role string

const (
	clients role = "listen-client-urls"
	onlyWeb role = "listen-client-http-urls"
	metrics role = "listen-metrics-urls"
	peers   role = "listen-peer-urls"
	// group is a listener that only Pebbledash has. It is compared with etcd's first client URL.
	group role = "group-listen-client-urls"
	// dropped is a client URL that a repeat of the flag replaces.
	dropped role = "dropped"
)

// A listener is a URL without its address, which differs between the programs.
type listener struct {
	role   role
	scheme string
	// socket numbers the address. A URL with TLS and one without may share it.
	socket int
}

const numSockets = 7

func (l listener) hasTLS() bool { return l.scheme == "https" || l.scheme == "unixs" }
func (l listener) isUnix() bool { return strings.HasPrefix(l.scheme, "unix") }

// A setting is a flag with the values of its repeats.
type setting struct {
	flag       string
	values     []string
	isVariable bool
}

// A draw is one configuration for both programs.
type draw struct {
	rng *rand.Rand
	// takesAll makes the draw take every usual option, so that one run reaches all kinds of cells.
	takesAll bool

	listeners []listener
	settings  []setting
	usesFile  bool
	// isAmbiguous is set if etcd does not do what the flags seem to say. Pebbledash may then refuse to start.
	isAmbiguous bool
}

func (d *draw) usually() bool { return d.takesAll || d.rng.IntN(5) > 0 }
func (d *draw) maybe() bool   { return d.takesAll || d.rng.IntN(2) > 0 }
func (d *draw) rarely() bool  { return !d.takesAll && d.rng.IntN(5) == 0 }

func (d *draw) oneOf(values ...string) string {
	if d.takesAll {
		return values[0]
	}
	return values[d.rng.IntN(len(values))]
}

// set adds a flag. Only the command line can repeat it.
func (d *draw) set(flag string, values ...string) {
	if d.usesFile || !d.maybe() {
		values = values[len(values)-1:]
	}
	d.settings = append(d.settings, setting{flag, values, len(values) == 1 && values[0] != "" && d.rarely()})
}

// value returns the last value of a flag.
func (d *draw) value(flag string) string {
	for _, s := range d.settings {
		if s.flag == flag {
			return s.values[len(s.values)-1]
		}
	}
	return ""
}

func (d *draw) has(match func(listener) bool) bool { return slices.ContainsFunc(d.listeners, match) }

func newDraw(seed uint64, takesAll bool, files *pki) *draw {
	d := &draw{rng: rand.New(rand.NewPCG(seed, 0)), takesAll: takesAll}
	d.usesFile = d.rarely()
	d.drawListeners()
	d.drawTLS("", "client-", files)
	d.drawTLS("peer-", "peer-", files)
	if d.rarely() {
		d.set("tls-min-version", "TLS1.2", "TLS1.3")
	} else if d.maybe() {
		d.set("cipher-suites", suiteA+","+suiteB, suiteA)
	}
	if d.rarely() {
		d.set("enable-grpc-gateway", "true", "false")
	}
	if d.maybe() {
		d.set("enable-pprof", "true")
	}
	if d.maybe() {
		d.set("host-whitelist", otherHost, "127.0.0.1")
	}
	if d.maybe() {
		d.set("cors", otherOrigin, namedOrigin)
	}
	return d
}

func (d *draw) drawListeners() {
	first := d.oneOf("https", "https", "https", "http", "unixs")
	d.listeners = []listener{
		{clients, first, 0},
		{group, first, 1},
		{metrics, d.oneOf("http", "https"), 2},
		{peers, d.oneOf("https", "https", "https", "http"), 3},
	}
	isSplit := d.maybe()
	if isSplit {
		d.listeners = append(d.listeners, listener{onlyWeb, "http", 4}, listener{onlyWeb, "https", 5})
		if d.rarely() {
			d.listeners[5].socket = 4
		} else if d.rarely() {
			d.listeners = slices.Delete(d.listeners, 4, 5)
		}
	}
	if d.rarely() {
		d.listeners = append(d.listeners, listener{clients, d.oneOf("http", "https", "unix"), 6})
	} else if first == "https" && d.rarely() {
		d.listeners = append(d.listeners, listener{clients, "http", 0})
		d.isAmbiguous = isSplit // etcd then serves only TLS at the address.
	} else if !d.usesFile && d.maybe() {
		d.listeners = append(d.listeners, listener{dropped, "unix", 6})
	}
}

// drawTLS draws the flags for clients or for peers. Their names have two kinds of prefixes.
func (d *draw) drawTLS(prefix, longPrefix string, files *pki) {
	if !d.usually() && d.maybe() {
		d.set(prefix+"auto-tls", "true")
		return
	}
	// etcd's JSON API connects to its gRPC server with this certificate.
	own := d.oneOf("server", "server", "outsider")
	d.set(prefix+"cert-file", files.path(own+".crt"))
	d.set(prefix+"key-file", files.path(own+".key"))
	if !d.usually() {
		return
	}
	d.set(prefix+"trusted-ca-file", files.path("other/ca.crt"), files.path("ca.crt"))
	if d.usually() {
		d.set(prefix+"client-cert-auth", "false", "true")
	}
	if d.maybe() {
		d.set(longPrefix+"crl-file", files.path("revoked.crl"))
	}
	if prefix != "" && d.rarely() {
		d.set("peer-skip-client-san-verification", "true")
	}
	// etcd's JSON API fails whenever clients have allowed names.
	if !d.usually() || (d.takesAll && prefix == "") {
		return
	}
	// etcd has --client-cert-allowed-cn only in its file.
	if (prefix != "" || d.usesFile) && d.maybe() {
		d.drawNames(longPrefix+"cert-allowed-cn", "bob", "alice,root,server,far")
	} else {
		d.drawNames(longPrefix+"cert-allowed-hostname", "bob.test", "alice.test,root.test,server.test")
	}
}

func (d *draw) drawNames(flag, first, last string) {
	if !d.usesFile && d.rarely() && d.maybe() {
		d.isAmbiguous = true
		last = d.oneOf("", last+", "+first)
	}
	d.set(flag, first, last)
}

// arguments returns the flags and variables for the settings.
func (d *draw) arguments() (args, env []string) {
	for _, s := range d.settings {
		for _, value := range s.values {
			if s.isVariable {
				env = append(env, "ETCD_"+strings.ToUpper(strings.ReplaceAll(s.flag, "-", "_"))+"="+value)
			} else {
				args = append(args, "--"+s.flag+"="+value)
			}
		}
	}
	return args, env
}

// file returns a configuration file with the settings, and with the given keys at its top.
func (d *draw) file(t *testing.T, top map[string]any) []byte {
	t.Helper()
	section := func(name string) map[string]any {
		if top[name] == nil {
			top[name] = map[string]any{}
		}
		return top[name].(map[string]any)
	}
	for _, s := range d.settings {
		text := s.values[0]
		var value any = text
		if text == "true" || text == "false" {
			value = text == "true"
		}
		side := "client"
		key, isPeer := strings.CutPrefix(s.flag, "peer-")
		if isPeer {
			side = "peer"
		}
		switch _, kind, isList := strings.Cut(key, "cert-allowed-"); {
		case isList:
			section(side + "-transport-security")["allowed-"+kind] = strings.Split(text, ",")
		case strings.HasSuffix(key, "crl-file"):
			section(side + "TLSInfo")["CRLFile"] = text
		case isPeer, strings.HasSuffix(key, "-file"), key == "auto-tls", key == "client-cert-auth":
			section(side + "-transport-security")[key] = value
		case key == "cipher-suites":
			top[key] = strings.Split(text, ",")
		default:
			top[key] = value
		}
	}
	content, err := json.Marshal(top)
	require.NoError(t, err)
	return content
}
