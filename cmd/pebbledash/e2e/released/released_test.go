package released

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// programs returns the paths of the previous release and of the program under test.
func programs(t *testing.T) (old, today string) {
	t.Helper()
	today = server.PebbledashOnly(t).Path
	return server.PreviousRelease(t), today
}

func output(t *testing.T, binary string, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), binary, args...).Output()
	require.NoError(t, err, "%s %v", binary, args)
	return string(out)
}

// subcommands lists a command's subcommands through shell completion.
func subcommands(t *testing.T, binary string, command []string) (names []string) {
	t.Helper()
	for line := range strings.Lines(output(t, binary, slices.Concat([]string{"__complete"}, command, []string{""})...)) {
		name, _, _ := strings.Cut(strings.TrimSpace(line), "\t")
		if name != "" && name != "help" && !strings.HasPrefix(name, ":") {
			names = append(names, name)
		}
	}
	return names
}

var (
	flagLine    = regexp.MustCompile(`(?m)^ +(?:-(\w), )?--([\w.-]+)(?:\[=true\|false\])?(?: (\w+))?  +(.*)$`)
	defaultText = regexp.MustCompile(`\(default (.*)\)$`)
)

// flag is the description of a flag in --help.
type flag struct{ short, kind, defaultValue string }

func flags(t *testing.T, binary string, command []string) map[string]flag {
	t.Helper()
	found := map[string]flag{}
	for _, m := range flagLine.FindAllStringSubmatch(output(t, binary, append(command, "--help")...), -1) {
		// Treat the flag types "string" and "strings" as equal, because a list flag also accepts a single value.
		f := flag{short: m[1], kind: strings.TrimSuffix(m[3], "s")}
		if d := defaultText.FindStringSubmatch(m[4]); d != nil {
			f.defaultValue = strings.ReplaceAll(d[1], "[http://", "[") // An endpoint needs no scheme.
		}
		found[m[2]] = f
	}
	return found
}

// pageArgs returns the flags that enable all of a member's pages, and the base URLs of the metrics port and the
// operators' port.
func pageArgs(t *testing.T) (args []string, metrics, operators string) {
	t.Helper()
	urls, err := server.FreeURLs(2)
	require.NoError(t, err)
	return []string{"--enable-pprof", "--listen-metrics-urls=" + urls[0], "--console", "--listen-operators-urls=" + urls[1]}, urls[0], urls[1]
}

// pages are the paths that the previous release serves on the client and metrics ports.
var pages = []string{
	"/health", "/livez?verbose", "/readyz?verbose", "/healthz?verbose", "/livez/serializable_read",
	"/readyz/data_corruption", "/readyz/serializable_read", "/readyz/linearizable_read", "/readyz/non_learner",
	"/readyz/group_core", "/readyz/group_events", "/readyz/closed_revision", "/readyz/disk",
	"/version", "/metrics", "/flagz", "/statusz", "/debug/vars", "/debug/flowcontrol/",
	"/debug/flowcontrol/dump_priority_levels", "/debug/flowcontrol/dump_queues", "/debug/flowcontrol/dump_requests",
	"/debug/pprof/", "/debug/pprof/heap", "/debug/pprof/cmdline", "/debug/pprof/profile?seconds=1", "/debug/pprof/symbol",
	"/debug/pprof/trace?seconds=1",
}

// methods lists the gRPC methods of the previous release, by service.
var methods = map[string]string{
	"etcdserverpb.KV":          "Range RangeStream Put DeleteRange Txn Compact",
	"etcdserverpb.Watch":       "Watch",
	"etcdserverpb.Lease":       "LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases",
	"etcdserverpb.Cluster":     "MemberAdd MemberRemove MemberUpdate MemberList MemberPromote",
	"etcdserverpb.Maintenance": "Alarm Status Defragment Hash HashKV Snapshot MoveLeader Downgrade",
	"etcdserverpb.Auth": "AuthEnable AuthDisable AuthStatus Authenticate UserAdd UserGet UserList UserDelete UserChangePassword " +
		"UserGrantRole UserRevokeRole RoleAdd RoleGet RoleList RoleDelete RoleGrantPermission RoleRevokePermission",
	"v3lockpb.Lock":                       "Lock Unlock",
	"v3electionpb.Election":               "Campaign Proclaim Leader Observe Resign",
	"grpc.health.v1.Health":               "Check List Watch",
	"pebbledash.backup.v1.Backup":         "Create Changes",
	"pebbledash.migration.Migration":      "Begin Mirror Finish Abort Status",
	"pebbledash.history.v1.History":       "Versions",
	"pebbledash.history.v1.ControlPlanes": "List",
	"pebbledash.history.v1.Purge":         "Start Progress",
	"pebbledash.history.v1.Quotas":        "List Set",
	"pebbledash.member.v1.Repairs":        "Permit",
	"pebbledash.search.v1.Search":         "Find",
}

// operatorPages are the paths that the previous release serves on the operators' port.
var operatorPages = []string{
	"/", "/version", "/livez?verbose", "/readyz?verbose", "/healthz?verbose", "/readyz/shutdown", "/statusz",
	"/apis", "/apis/pebbledash.github.io", "/apis/pebbledash.github.io/v1alpha1", "/openapi/v2", "/openapi/v3",
	"/console/", "/console/store", "/console/keys", "/console/find", "/console/live",
	"/console/console.css", "/console/console.js", "/console/icon.svg",
}

// newDefaults holds the flag defaults that differ from those of the previous release. The changelog gives the reasons.
var newDefaults = map[string]string{"bump-revision": "", "cors": "", "to": ""}

// TestCommands checks that the current version still has all commands and flags of the previous release.
func TestCommands(t *testing.T) {
	t.Parallel()
	old, today := programs(t)
	commands := 0
	all := 0
	var compare func(command []string)
	compare = func(command []string) {
		commands++
		is := flags(t, today, command)
		for name, want := range flags(t, old, command) {
			all++
			require.Contains(t, is, name, command)
			if defaultValue, ok := newDefaults[name]; ok {
				want.defaultValue = defaultValue
			}
			require.Equal(t, want, is[name], "%v --%s", command, name)
		}
		there := subcommands(t, today, command)
		for _, name := range subcommands(t, old, command) {
			require.Contains(t, there, name, command)
			compare(append(slices.Clone(command), name))
		}
	}
	compare(nil)
	require.Greater(t, commands, 15)
	require.Greater(t, all, 200)
}

func get(t *testing.T, url string) (status int, kind, body string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, http.NoBody)
	require.NoError(t, err)
	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer resp.Body.Close()
	content, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return resp.StatusCode, resp.Header.Get("Content-Type"), string(content)
}

// passedCheckPattern is the pattern for the "ok" lines of a verbose health page.
var passedCheckPattern = regexp.MustCompile(`(?m)^\[\+\].* ok$`)

// TestPages compares the HTTP pages of the current version with those of the previous release, on every port.
func TestPages(t *testing.T) {
	t.Parallel()
	old, today := programs(t)
	wasArgs, wasMetrics, wasOperators := pageArgs(t)
	isArgs, isMetrics, isOperators := pageArgs(t)
	was := server.Run(t, server.Config{Binary: old, Args: wasArgs})
	is := server.Run(t, server.Config{Binary: today, Args: isArgs})
	compare := func(from, to, page string) {
		wantStatus, wantKind, wantBody := get(t, from+page)
		require.True(t, wantStatus == http.StatusOK || from == was.Endpoint(), "%s: %s", page, wantBody)
		status, kind, body := get(t, to+page)
		require.Equal(t, wantStatus, status, "%s: %s", page, body)
		require.Equal(t, wantKind, kind, page)
		// The checks of post-start hooks checked nothing.
		wantChecks := slices.DeleteFunc(passedCheckPattern.FindAllString(wantBody, -1), func(line string) bool {
			return strings.Contains(line, "poststarthook/")
		})
		require.Subset(t, passedCheckPattern.FindAllString(body, -1), wantChecks, page)
	}
	for _, page := range pages {
		compare(wasMetrics, isMetrics, page)
		compare(was.Endpoint(), is.Endpoint(), page)
	}
	for _, page := range operatorPages {
		compare(wasOperators, isOperators, page)
	}
}

// garbageCodec is a gRPC codec whose messages no server can decode, so that calls have no effect.
type garbageCodec struct{}

func (garbageCodec) Marshal(any) ([]byte, error) { return []byte{0xff}, nil }
func (garbageCodec) Unmarshal([]byte, any) error { return nil }
func (garbageCodec) Name() string                { return "proto" }

// TestMethods checks that every gRPC method of the previous release is still implemented.
func TestMethods(t *testing.T) {
	t.Parallel()
	old, today := programs(t)
	for _, binary := range []string{old, today} {
		conn, err := grpc.NewClient(strings.TrimPrefix(server.Run(t, server.Config{Binary: binary}).Endpoint(), "http://"),
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithDefaultCallOptions(grpc.ForceCodec(garbageCodec{})))
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, conn.Close()) })
		call := func(method string) codes.Code {
			stream, err := conn.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, method)
			require.NoError(t, err)
			// Any error is also returned by RecvMsg.
			_ = stream.SendMsg(t)
			_ = stream.CloseSend()
			return status.Code(stream.RecvMsg(t))
		}
		for service, names := range methods {
			require.Equal(t, codes.Unimplemented, call("/"+service+"/Nothing"))
			for name := range strings.FieldsSeq(names) {
				require.NotEqual(t, codes.Unimplemented, call("/"+service+"/"+name), "%s/%s of %s", service, name, binary)
			}
		}
	}
}

// settings returns the values of all flags of a member, as /flagz shows them.
func settings(t *testing.T, url string) map[string]string {
	t.Helper()
	status, _, body := get(t, url+"/flagz")
	require.Equal(t, http.StatusOK, status)
	found := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^([a-z0-9-]+)[:= ]+(.*)$`).FindAllStringSubmatch(body, -1) {
		found[m[1]] = strings.Trim(m[2], "[]") // a list is shown in brackets
	}
	return found
}

// TestSettings checks that the previous release and the current version derive the same settings from environment variables, and
// from a configuration file. It covers every flag of the release.
func TestSettings(t *testing.T) {
	t.Parallel()
	old, today := programs(t)
	urls, err := server.FreeURLs(3)
	require.NoError(t, err)
	// start runs a member, always on the same addresses, and returns its settings.
	start := func(binary string, env []string, args ...string) map[string]string {
		s := server.Run(t, server.Config{
			Binary: binary, ClientURL: urls[0], PeerURL: urls[1], DataDir: filepath.Join(t.TempDir(), "data"),
			Env: env, Args: append(args, "--listen-metrics-urls="+urls[2]),
		})
		found := settings(t, urls[2])
		_, err := s.Stop()
		require.NoError(t, err)
		return found
	}

	var variables []string
	var file strings.Builder
	want := start(old, nil)
	known := flags(t, old, nil)
	maps.DeleteFunc(want, func(name, value string) bool {
		_, is := known[name]
		return !is || value == "" || value == "CLASSIFIED" || slices.Contains([]string{"config-file", "data-dir", "help", "version"}, name)
	})
	require.Greater(t, len(want), 70)
	changed := 0
	for name, value := range want {
		if n, err := strconv.Atoi(value); err == nil && 0 < n && n < 1_000_000 {
			value = strconv.Itoa(n + 1)
			want[name] = value
			changed++
		}
		variables = append(variables, "ETCD_"+strings.ToUpper(strings.ReplaceAll(name, "-", "_"))+"="+value)
		fmt.Fprintf(&file, "%s: %q\n", name, value)
	}
	require.Greater(t, changed, 15)
	fmt.Fprintf(&file, "data-dir: %q\n", filepath.Join(t.TempDir(), "data")) // with a configuration file, --data-dir is ignored
	path := filepath.Join(t.TempDir(), "configuration.yaml")
	require.NoError(t, os.WriteFile(path, []byte(file.String()), 0o600))

	for _, binary := range []string{old, today} {
		for by, is := range map[string]map[string]string{
			"variables": start(binary, variables),
			"file":      start(binary, nil, "--config-file="+path),
		} {
			for name, value := range want {
				require.Equal(t, value, is[name], "%s of %s: %s", by, binary, name)
			}
		}
	}
}
