//go:build linux

package kube

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// baselinePath holds the baseline: kube-apiserver's warnings and errors about storage in runs against etcd.
// PEBBLEDASH_KUBE_REWRITE=1 adds the current run's lines. To start over, delete the file first.
const baselinePath = "testdata/etcd-log-baseline.txt"

const baselineHead = `# What kube-apiserver says about its storage, at levels W and E, when the session
# of this package runs against etcd: the union of several runs, normalised by
# storagelog_test.go. PEBBLEDASH_KUBE_REWRITE=1 adds lines, with
# PEBBLEDASH_CONFORMANCE_TARGET=etcd only.
`

// The section headings in the baseline file.
const (
	sectionAlways = "[always]"
	sectionOutage = "[store away]"
)

var (
	// klogLine matches kube-apiserver's own log lines. Its etcd client logs JSON instead.
	klogLine = regexp.MustCompile(`^([IWEF])\d{4} \d\d:\d\d:\d\d\.\d+ +\d+ ([^ ]+\.go):\d+\] (.*)$`)

	// storageLinePattern matches the log lines about storage, by their source file or text.
	storageLinePattern = regexp.MustCompile(`(?i)etcd|storage|cacher|watch ?cache|compact|grpc|lease|rpc error|revision|` +
		`resource ?version|healthz|readyz|reflector|transport|status\.go|timeout|timed out|deadline`)
	// harmlessLinePattern matches lines that are not the store's fault.
	harmlessLinePattern = regexp.MustCompile(`^Skipping API .* because it has no resources|stream closed|client disconnected|` +
		// If a dial takes 250 ms, gRPC also dials the store's next address. The first success aborts the other dials.
		`createTransport failed to connect .*(use of closed network connection|operation was canceled|context canceled)|` +
		// Two controllers race to update Pebbledash's APIService. The baseline run with etcd has no such APIService,
		// so it never logs this message.
		`apiservices\.apiregistration\.k8s\.io \\"v1alpha1\.pebbledash\.github\.io\\": the object has been modified`)

	// connectionLost matches messages that are allowed while the store or its leader is down.
	connectionLost = regexp.MustCompile(`(?i)connection refused|connection reset|connection error|error reading from server|` +
		`transport is closing|\bEOF\b|code = Unavailable|context deadline exceeded|context canceled|DeadlineExceeded|timed out|` +
		`broken pipe|use of closed network connection|no leader|leader changed|timeout|` +
		// Each override has its own compactor. The first that reconnects may compact past the others' watches.
		`^E compact\.go\] etcd: endpoint \([^)]*\): etcdserver: mvcc: required revision has been compacted|` +
		// A client has missed the response to its lease renewal, so its retry finds the lease modified.
		`Failed to update lease.*the object has been modified`)
)

// replacements lists patterns for the parts of a message that differ from run to run, each with a placeholder.
// The order matters: longer patterns come first.
var replacements = []struct {
	pattern *regexp.Regexp
	with    string
}{
	{regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}`), "UID"},
	{regexp.MustCompile(`\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?( [+-]\d{4} \S+|Z|[+-]\d\d:\d\d)?( m=[+-][\d.]+)?`), "TIME"},
	{regexp.MustCompile(`\b(path|URI)="[^"]*"`), `$1="PATH"`},
	{regexp.MustCompile(`(\d{1,3}\.){3}\d{1,3}(:\d+)?`), "ADDR"},
	{regexp.MustCompile(`0x[0-9a-f]+`), "HEX"},
	{regexp.MustCompile(`(\d+h)?(\d+m)?\d+(\.\d+)?(h|m|s|ms|µs|ns)\b`), "DURATION"},
	{regexp.MustCompile(`\b\d+(\.\d+)?\b`), "N"},
}

// normalizeWarning returns the normalised form of a warning or error about storage. It returns "" for any other line.
func normalizeWarning(line string) string {
	level := "W"
	source := "etcd-client"
	text := ""
	if m := klogLine.FindStringSubmatch(line); m != nil {
		level = m[1]
		source = m[2]
		text = m[3]
		if level == "I" || harmlessLinePattern.MatchString(text) || !storageLinePattern.MatchString(source+" "+text) {
			return ""
		}
	} else {
		var said struct{ Level, Logger, Msg, Method, Error string }
		if json.Unmarshal([]byte(line), &said) != nil || said.Logger != "etcd-client" ||
			said.Level == "debug" || said.Level == "info" {
			return ""
		}
		text = fmt.Sprintf("%s: %s %s: %s", said.Level, said.Msg, said.Method, said.Error)
	}
	for _, n := range replacements {
		text = n.pattern.ReplaceAllString(text, n.with)
	}
	return level + " " + source + "] " + text
}

// storageWarnings maps each normalised line to one of its raw lines.
type storageWarnings map[string]string

func (w storageWarnings) addFrom(log []byte) {
	lines := bufio.NewScanner(bytes.NewReader(log))
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		if line := normalizeWarning(lines.Text()); line != "" {
			w[line] = lines.Text()
		}
	}
}

// baseline is the content of the baseline file.
type baseline map[string]storageWarnings // by section

func readBaseline(path string) (baseline, error) {
	b := baseline{sectionAlways: {}, sectionOutage: {}}
	raw, err := os.ReadFile(path)
	if err != nil {
		return b, err
	}
	section := ""
	for line := range strings.Lines(string(raw)) {
		switch line = strings.TrimRight(line, "\n"); {
		case line == "" || strings.HasPrefix(line, "#"):
		case strings.HasPrefix(line, "["):
			section = line
		default:
			if b[section] == nil {
				return b, fmt.Errorf("%s: %q is not in a known section", path, line)
			}
			b[section][line] = line
		}
	}
	return b, nil
}

func (b baseline) write(path string) error {
	var out strings.Builder
	out.WriteString(baselineHead)
	for _, section := range []string{sectionAlways, sectionOutage} {
		out.WriteString("\n" + section + "\n")
		for _, line := range slices.Sorted(maps.Keys(b[section])) {
			out.WriteString(line + "\n")
		}
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return os.WriteFile(path, []byte(out.String()), 0o644)
}

// unknown returns the original text of the log lines that are not in the baseline. It ignores lines about lost
// connections if they were logged during an outage of the store.
func (b baseline) unknown(normal, inOutage storageWarnings) (raw []string) {
	for _, line := range slices.Sorted(maps.Keys(normal)) {
		if _, known := b[sectionAlways][line]; !known {
			raw = append(raw, normal[line])
		}
	}
	for _, line := range slices.Sorted(maps.Keys(inOutage)) {
		_, known := b[sectionAlways][line]
		_, knownAway := b[sectionOutage][line]
		if !known && !knownAway && !connectionLost.MatchString(line) {
			raw = append(raw, inOutage[line]+"   (while the store was killed)")
		}
	}
	return raw
}

func TestNormalizeWarning(t *testing.T) {
	for _, test := range []struct{ name, line, want string }{
		{
			"a connection",
			`W1122 12:27:37.139026   12099 logging.go:55] [core] [Channel #208 SubChannel #209] grpc: failed to connect to {Addr: "127.0.0.1:2379", }`,
			`W logging.go] [core] [Channel #N SubChannel #N] grpc: failed to connect to {Addr: "ADDR", }`,
		},
		{
			"a request",
			`E1122 12:27:44.518567   12099 timeout.go:140] "Post-timeout activity" timeElapsed="1.724584ms" method="POST" path="/api/v1/namespaces/crash/configmaps" result=null`,
			`E timeout.go] "Post-timeout activity" timeElapsed="DURATION" method="POST" path="PATH" result=null`,
		},
		{
			"the etcd client",
			`{"level":"warn","ts":"2026-11-22T12:27:37.139800Z","logger":"etcd-client","caller":"v3@v3.7.0/retry_interceptor.go:68",` +
				`"msg":"retrying of unary invoker failed","peer":"Peer{LocalAddr: '127.0.0.1:51760'}","method":"/etcdserverpb.KV/Txn",` +
				`"attempt":0,"error":"rpc error: code = Unavailable desc = error reading from server: EOF"}`,
			"W etcd-client] warn: retrying of unary invoker failed /etcdserverpb.KV/Txn: rpc error: code = Unavailable desc = error reading from server: EOF",
		},
		{
			"identities",
			`E1122 01:02:03.000004 1 reflector.go:1] "Failed" uid="9be34d30-2697-45f5-99a5-ef56ce299cab" err="at 0x36e3, revision 17 of v1"`,
			`E reflector.go] "Failed" uid="UID" err="at HEX, revision N of v1"`,
		},
		{
			"a connection that is not needed any more",
			`W1122 02:15:11.079259   12610 logging.go:55] [core] [Channel #830 SubChannel #836] grpc: addrConn.createTransport failed to connect to ` +
				`{Addr: "127.0.0.1:12479", }. Err: connection error: desc = "transport: Error while dialing: dial tcp 127.0.0.1:12479: operation was canceled"`,
			"",
		},
		{
			"a connection that was not needed any more when it was about to be made",
			`W1224 20:44:43.814509    4764 logging.go:55] [core] [Channel #866 SubChannel #870] grpc: addrConn.createTransport failed to connect to ` +
				`{Addr: "127.0.0.1:12481", }. Err: write tcp 127.0.0.1:50096->127.0.0.1:12481: use of closed network connection`,
			"",
		},
		{"information", `I1122 12:27:11.599884   12140 etcd3.go:531] "Compacted" revision=17`, ""},
		{"something else", `E1122 12:27:08.567839   12099 options.go:205] The manifest file is empty, ignoring.`, ""},
		{"a group's name", `W1122 12:27:08.747130   12099 genericapiserver.go:798] Skipping API storage.k8s.io/v1beta1 because it has no resources.`, ""},
		{"the client's information", `{"level":"info","logger":"etcd-client","msg":"trying again"}`, ""},
		{"no klog line", "goroutine 1 [running]: etcd", ""},
	} {
		if got := normalizeWarning(test.line); got != test.want {
			t.Errorf("%s:\n got %s\nwant %s", test.name, got, test.want)
		}
	}
}

func TestLinesMissingFromBaseline(t *testing.T) {
	b := baseline{sectionAlways: {"W a": ""}, sectionOutage: {"W b": ""}}
	got := b.unknown(
		storageWarnings{"W a": "1 a", "W b": "1 b", "W c": "1 c", "W d: connection refused": "1 d"},
		storageWarnings{"W a": "2 a", "W b": "2 b", "W c": "2 c", "W d: connection refused": "2 d"})
	want := []string{"1 b", "1 c", "1 d", "2 c   (while the store was killed)"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// readStorageLog reads kube-apiserver's log up to the given offset. It returns the warnings about storage, split by
// whether the store was up or down.
func (c *cluster) readStorageLog(t *testing.T, to int64) (normal, inOutage storageWarnings) {
	t.Helper()
	log, err := os.ReadFile(c.apiserver.log)
	if err != nil {
		t.Fatal(err)
	}
	normal = storageWarnings{}
	inOutage = storageWarnings{}
	var at int64
	for _, s := range c.outages {
		normal.addFrom(log[at:s.from])
		inOutage.addFrom(log[s.from:s.to])
		at = s.to
	}
	normal.addFrom(log[at:to])
	return normal, inOutage
}

// logUnknownWarnings helps to diagnose a failed test. It logs the messages of kube-apiserver that do not occur with
// etcd.
func (c *cluster) logUnknownWarnings(t *testing.T) {
	t.Helper()
	if !t.Failed() || c.apiserver == nil || c.finalLogSize != 0 {
		return
	}
	b, err := readBaseline(baselinePath)
	if err != nil {
		t.Log(err)
		return
	}
	unknown := b.unknown(c.readStorageLog(t, c.apiserver.logSize(t)))
	const most = 20
	for _, line := range unknown[:min(most, len(unknown))] {
		t.Logf("kube-apiserver logged a message that does not occur with etcd:\n%s", line)
	}
	if len(unknown) > most {
		t.Logf("%d more such messages are omitted", len(unknown)-most)
	}
}

// testStorageLog compares kube-apiserver's log, up to its shutdown, with the baseline.
func (c *cluster) testStorageLog(t *testing.T) {
	c.beginSubtest(t)
	always, away := c.readStorageLog(t, c.finalLogSize)
	c.report.add("kube-apiserver's complaints about storage", fmt.Sprintf("%d kinds, %d more while the store was down",
		len(always), len(away)))

	b, err := readBaseline(baselinePath)
	if os.Getenv(envRewrite) == "1" {
		if !targetIsEtcd() {
			t.Fatalf("%s=1 requires %s=etcd", envRewrite, envTarget)
		}
		if err != nil && !os.IsNotExist(err) {
			t.Fatal(err)
		}
		maps.Copy(b[sectionAlways], always)
		maps.Copy(b[sectionOutage], away)
		if err := b.write(baselinePath); err != nil {
			t.Fatal(err)
		}
		return
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range b.unknown(always, away) {
		t.Errorf("kube-apiserver logged a message that does not occur with etcd:\n%s", line)
	}
}
