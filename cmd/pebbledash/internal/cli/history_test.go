package cli

import (
	"bytes"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"sigs.k8s.io/yaml"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/stored"
)

// timestampPattern matches a timestamp in a table or in JSON.
var timestampPattern = regexp.MustCompile(`\d{4}-\d\d-\d\d \d\d:\d\d:\d\d|"time":"[^"]*"`)

// withoutTimes masks the timestamps in text.
func withoutTimes(text string) string {
	return timestampPattern.ReplaceAllStringFunc(text, func(s string) string {
		if strings.HasPrefix(s, `"`) {
			// In JSON the length of a timestamp varies, so use a mask of fixed length.
			return `"time":"T"`
		}
		return strings.Repeat("T", len(s))
	})
}

// TestHistoryCommands runs the history commands against a running member. The commands of its script are:
//
//	put KEY       writes the object in the input, encoded as kube-apiserver would encode it
//	raw KEY       writes the input unchanged
//	delete KEY
//	compact       compacts at the newest revision, and waits until the superseded versions are deleted
//	run           runs the command line in the input, and shows the exit code if it is not 0
func TestHistoryCommands(t *testing.T) {
	addr := startSingle(t)
	client := etcdclient.New(t, clientv3.Config{}, "http://"+addr)
	revision := int64(1)
	datadriven.RunTest(t, "testdata/history.txt", func(t *testing.T, d *datadriven.TestData) string {
		t.Helper()
		switch d.Cmd {
		case "put":
			object, err := yaml.YAMLToJSON([]byte(d.Input))
			require.NoError(t, err)
			if !strings.Contains(d.Input, "example.com") {
				object = stored.Encode(t, string(object))
			}
			r, err := client.Put(t.Context(), d.CmdArgs[0].Key, string(object))
			require.NoError(t, err)
			revision = r.Header.Revision
		case "raw":
			r, err := client.Put(t.Context(), d.CmdArgs[0].Key, d.Input)
			require.NoError(t, err)
			revision = r.Header.Revision
		case "delete":
			r, err := client.Delete(t.Context(), d.CmdArgs[0].Key)
			require.NoError(t, err)
			require.EqualValues(t, 1, r.Deleted)
			revision = r.Header.Revision
		case "compact":
			_, err := client.Compact(t.Context(), revision, clientv3.WithCompactPhysical())
			require.NoError(t, err)
			_, err = client.Get(t.Context(), "k", clientv3.WithRev(revision-1))
			require.ErrorContains(t, err, "compacted")
		case "run":
			args := append(words(d.Input), "--endpoints=http://"+addr)
			var out, errs bytes.Buffer
			code := Main(t.Context(), nil, args, nil, &out, &errs)
			text := out.String() + errs.String()
			if code != 0 {
				text += fmt.Sprintf("exit code %d\n", code)
			}
			return withoutTimes(text)
		default:
			t.Fatalf("unknown command %q", d.Cmd)
		}
		return fmt.Sprintf("revision %d\n", revision)
	})
}

// The commands skip an endpoint whose member is named by a CORRUPT alarm.
func TestHistorySkipsCorruptMember(t *testing.T) {
	corrupt := startSingle(t)
	healthy := startSingle(t)
	_, err := etcdclient.New(t, clientv3.Config{}, "http://"+healthy).Put(t.Context(), "/registry/configmaps/default/needle",
		`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"needle","namespace":"default"}}`)
	require.NoError(t, err)
	_, err = pb.NewMaintenanceClient(etcdclient.New(t, clientv3.Config{}, "http://"+corrupt).ActiveConnection()).Alarm(t.Context(),
		&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_CORRUPT})
	require.NoError(t, err)
	for _, command := range []string{"history versions configmaps/needle", "find needle"} {
		var out bytes.Buffer
		require.NotZero(t, Main(t.Context(), nil, words(command+" --endpoints="+corrupt), nil, &out, &out))
		require.Contains(t, out.String(), "corrupt")
		require.Zero(t, Main(t.Context(), nil, words(command+" --endpoints="+corrupt+","+healthy), nil, &out, &out), out.String())
	}
}

// If an object has aged out of the history, the commands report where the history begins.
// They must not claim that the object never existed.
func TestHistoryAgedOut(t *testing.T) {
	addr := startSingle(t, "--history=false")
	client := etcdclient.New(t, clientv3.Config{}, "http://"+addr)
	const key = "/registry/configmaps/shop/settings"
	made, err := client.Put(t.Context(), key, `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"settings","namespace":"shop"}}`)
	require.NoError(t, err)
	gone, err := client.Delete(t.Context(), key)
	require.NoError(t, err)
	last, err := client.Put(t.Context(), "k", "")
	require.NoError(t, err)
	_, err = client.Compact(t.Context(), last.Header.Revision, clientv3.WithCompactPhysical())
	require.NoError(t, err)
	then := fmt.Sprint("--at=", made.Header.Revision)
	require.Greater(t, gone.Header.Revision, made.Header.Revision)
	for _, args := range [][]string{{"manifests", "cm/settings", then}, {"manifests", then}, {"versions", "cm/settings"}} {
		var out, errs bytes.Buffer
		require.Equal(t, 1, Main(t.Context(), nil, append([]string{"history", "-n", "shop", "--endpoints=http://" + addr}, args...), nil, &out, &errs))
		require.Contains(t, errs.String(), fmt.Sprintf("this member's history begins at revision %d", last.Header.Revision), args)
	}
}

// If a resource's history is off, "changes" warns, and the commands that compare or print states fail.
func TestHistoryOffForResource(t *testing.T) {
	addr := startSingle(t, "--history-retention=24h,secrets#0")
	client := etcdclient.New(t, clientv3.Config{}, "http://"+addr)
	for range 3 { // revisions 2 to 4
		_, err := client.Put(t.Context(), "/registry/configmaps/shop/c", `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"c","namespace":"shop"}}`)
		require.NoError(t, err)
	}
	_, err := client.Compact(t.Context(), 3, clientv3.WithCompactPhysical())
	require.NoError(t, err)
	const warning = "secrets"
	for command, warnings := range map[string]int{
		"manifests --at=2": 1, "diff --from=2": 1, "changes --from=2": 1,
		"manifests --at=3": 0, "manifests configmaps --at=2": 0,
	} {
		code, _, stderr := runMain(t, nil, words("history "+command+" -n shop --endpoints=http://"+addr)...)
		require.Equal(t, warnings > 0 && !strings.HasPrefix(command, "changes"), code != 0, "%s: %s", command, stderr)
		require.Equal(t, warnings, strings.Count(stderr, warning), "%s: %s", command, stderr)
		require.Equal(t, warnings, strings.Count(stderr, "no history of"), "%s: %s", command, stderr)
	}
}

// words splits a command line into words. Quoted text counts as one word.
func words(line string) (all []string) {
	for _, w := range regexp.MustCompile(`(?:[^\s"]|"[^"]*")+`).FindAllString(line, -1) {
		all = append(all, strings.ReplaceAll(w, `"`, ""))
	}
	return all
}

// A command refuses arguments that it would otherwise silently misinterpret.
func TestMisleadingArguments(t *testing.T) {
	for want, args := range map[string][]string{
		"name must not be empty": {"history", "diff", "configmaps", "", "--endpoints=http://127.0.0.1:1"},
		"in all namespaces":      {"history", "changes", "configmaps/a", "-A", "--endpoints=http://127.0.0.1:1"},
		"or s3://bucket/prefix":  {"backup", "list", "--repository=s3:/bucket"},
	} {
		code, _, stderr := runMain(t, nil, args...)
		require.Equal(t, 64, code, stderr)
		require.Contains(t, stderr, want)
	}
}

// An unset shell variable yields an empty --at, which must not select a moment.
func TestEmptyMoment(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "missing")
	for want, args := range map[string][]string{
		"--at must not be empty":  {"history", "manifests", "-n", "shop", "--kubeconfig=" + missing},
		"--at is required":        {"history", "apply", "-n", "shop", "--kubeconfig=" + missing},
		"specify what to restore": {"backup", "restore", "-n", "shop", "--repository=" + missing},
	} {
		t.Run(args[1], func(t *testing.T) {
			for _, at := range []string{"--at=", "--at= "} {
				code, _, stderr := runMain(t, nil, append(args, at)...)
				require.Contains(t, stderr, want, "%q", at)
				require.Equal(t, exitUsage, code, "%q", at)
			}
		})
	}
}

// A label selector cannot match encrypted objects, because their labels are unreadable. "history changes" must warn
// that it has skipped these objects.
func TestChangesOfEncryptedObjects(t *testing.T) {
	addr := startSingle(t)
	_, err := etcdclient.New(t, clientv3.Config{}, "http://"+addr).Put(t.Context(), "/registry/secrets/shop/s", "k8s:enc:aescbc:v1:key:data")
	require.NoError(t, err)
	code, _, stderr := runMain(t, nil, words("history changes -n shop -l app=web --from=1 --endpoints=http://"+addr)...)
	require.Zero(t, code, stderr)
	require.Contains(t, stderr, "1 changes are not shown")
}

// A named object is printed once, even if another argument covers it and would omit it.
func TestManifestsOfOverlappingArguments(t *testing.T) {
	addr := startSingle(t)
	_, err := etcdclient.New(t, clientv3.Config{}, "http://"+addr).Put(t.Context(), "/registry/configmaps/default/c", `{"apiVersion":"v1","kind":"ConfigMap",
		"metadata":{"name":"c","ownerReferences":[{"apiVersion":"apps/v1","kind":"Deployment","name":"web","uid":"1","controller":true}]}}`)
	require.NoError(t, err)
	for _, args := range []string{"cm/c cm", "cm/c cm/c", "cm cm/c"} {
		code, stdout, stderr := runMain(t, nil, words("history manifests "+args+" --endpoints=http://"+addr)...)
		require.Zero(t, code, "%s: %s", args, stderr)
		require.Equal(t, 1, strings.Count(stdout, "kind: ConfigMap"), args)
	}
}

// An object that several arguments select is printed and counted once.
func TestHistoryOverlappingArguments(t *testing.T) {
	addr := startSingle(t)
	client := etcdclient.New(t, clientv3.Config{}, "http://"+addr)
	for _, name := range []string{"a", "b", "a"} {
		_, err := client.Put(t.Context(), "/registry/configmaps/default/"+name,
			`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"`+name+`","namespace":"default"}}`)
		require.NoError(t, err)
	}
	for _, command := range []string{"changes", "diff"} {
		t.Run(command, func(t *testing.T) {
			run := func(args string) string {
				var out bytes.Buffer
				require.Zero(t, Main(t.Context(), nil, words("history "+command+" "+args+" --from=1 --endpoints="+addr), nil, &out, &out), out.String())
				return withoutTimes(out.String())
			}
			want := run("configmaps")
			require.Contains(t, want, "configmaps/default/b")
			for _, args := range []string{"configmaps,cm", "cm a b a", "cm/a configmaps/a cm/b"} {
				require.Equal(t, want, run(args), args)
			}
		})
	}
}

// The key marks a value as a Secret, even if the value is no object.
func TestHistoryHidesUndecodableSecret(t *testing.T) {
	addr := startSingle(t)
	client := etcdclient.New(t, clientv3.Config{}, "http://"+addr)
	for key, value := range map[string]string{"/registry/secrets/shop/s": "hunter2", "/registry/configmaps/shop/c": "visible"} {
		_, err := client.Put(t.Context(), key, value)
		require.NoError(t, err)
	}
	for args, want := range map[string]string{
		"changes -n shop":                    "visible",
		"changes -n shop -w json":            "visible",
		"versions secrets/s -n shop":         "created: no object",
		"versions secrets/s -n shop -w json": "no object",
	} {
		code, stdout, stderr := runMain(t, nil, words("history "+args+" --from=1 --endpoints=http://"+addr)...)
		require.Zero(t, code, stderr)
		require.NotContains(t, stdout, "hunter2", args)
		require.Contains(t, stdout, want, args)
	}
}
