package preflight

import (
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/route"
)

const pod = `kind: Pod
spec:
  containers:
  - command: [sidecar]
  - command: [/bin/etcd]
    args: ["--name=$(N)"]
    env: [{name: "N", value: a}, {name: ETCD_DATA_DIR, value: /data/$(N)}]
    volumeMounts: [{name: d, mountPath: /data/}, {name: s, mountPath: /data/tls}]
  volumes: [{name: d, hostPath: {path: /srv}}]
`

func TestManifest(t *testing.T) {
	m, err := ParseManifest("", []byte("\ufeff"+strings.ReplaceAll(pod, "\n", "\r\n")))
	require.NoError(t, err)
	require.Equal(t, []string{"--name=a", "ETCD_DATA_DIR=/data/a"}, append(m.Args, m.Environ...))
	for path, want := range map[string]string{"/data/a": "/srv/a", "/database": "/database", "/data/tls/key": "", "": ""} {
		require.Equal(t, want, m.HostPath(path))
	}
	for content, want := range map[string]string{
		"": "empty", "A=b": "neither", "kind: Service": "not a pod",
		strings.Replace(pod, "/bin/etcd", "sh", 1): "no shell", strings.Replace(pod, "value: a", "valueFrom: {}", 1): "kubelet",
	} {
		_, err := ParseManifest("", []byte(content))
		require.ErrorContains(t, err, want)
	}
}

func TestVolumes(t *testing.T) {
	const volumes = "[{name: d, hostPath: {path: /srv}}]"
	host := t.TempDir()
	require.NoError(t, os.Mkdir(host+"/member", 0o700))
	m, err := ParseManifest("", []byte(strings.Replace(pod, volumes, "[{name: d, hostPath: {path: "+host+"}}, {name: s, emptyDir: {}}]", 1)))
	require.NoError(t, err)
	problems := func(dataDir, walDir string) (texts string) {
		var r Report
		r.JudgeVolumes(m, dataDir, walDir)
		for _, f := range r {
			if f.Level == Problem {
				texts += f.Text
			}
		}
		return texts
	}
	require.Empty(t, problems("/data", ""))
	require.Empty(t, problems("/data", "/data/wal"))
	require.Contains(t, problems("/data", "/wal"), "no persistent volume for --wal-dir")
	require.Contains(t, problems("/data", "/data/tls/wal"), "no persistent volume for --wal-dir")
	require.Contains(t, problems("/other", ""), "no persistent volume for --data-dir")
	left, err := os.ReadDir(host + "/member")
	require.NoError(t, err)
	require.Empty(t, left)
}

func TestMountedConfigFile(t *testing.T) {
	for _, args := range []string{`"--config-file=/data/c"`, `"--config-file", "/data/c"`} {
		m, err := ParseManifest("", []byte(strings.Replace(pod, `"--name=$(N)"`, args, 1)))
		require.NoError(t, err)
		require.Equal(t, "--config-file=/srv/c", strings.Join(m.Args, "="))
	}
}

func FuzzManifest(f *testing.F) {
	f.Add(pod, "/data/a")
	f.Fuzz(func(_ *testing.T, content, path string) {
		m, _ := ParseManifest("", []byte(content))
		m.HostPath(path)
	})
}

func TestProblems(t *testing.T) {
	routes, err := route.Parse(route.DefaultResourceGroups, "/wrong")
	require.NoError(t, err)
	var r Report
	r.Judge(Survey{
		Members: []Member{{Version: "3.4.1"}, {Err: io.EOF}, {Version: "3.6.1", IsLearner: true}, {Version: "3.5.9", UsedBytes: 1 << 30}},
		Alarms:  []string{"NOSPACE"}, Planes: []route.Prefix{"/registry"},
	}, Settings{Routes: routes, HasPrefixFlag: true, QuotaBytes: 1 << 30, FreeBytes: 1 << 30})
	var topics []string
	for _, f := range r {
		if f.Level == Problem {
			topics = append(topics, f.Topic)
		}
	}
	require.Equal(t, strings.Fields("member member member alarm prefix quota disk"), topics)
}

func TestPauseFollowsDataAndMachine(t *testing.T) {
	const warning = "--leader-elect-renew-deadline"
	for _, c := range []struct {
		usedMiB, keys int64
		election      time.Duration
		measured      Timing
		want          string
		warns         bool
	}{
		{1, 100, time.Second, Timing{Read: time.Millisecond}, "about 5s .* 19s if etcd is stopped", false},
		{1, 100, 5 * time.Second, Timing{}, "about 13s .* 43s if etcd is stopped.*no dry run", true},
		{600, 100, time.Second, Timing{Read: time.Millisecond}, "about 15s", true},
		{600, 2_000_000, time.Second, Timing{}, "about 55s", true},
		{60, 100, time.Second, Timing{Copy: 24 * time.Second}, "about 29s", true},
		{60, 100, time.Second, Timing{Read: 2 * time.Second}, "about 17s", true},
	} {
		m := Member{UsedBytes: c.usedMiB << 20, FileBytes: 2 * c.usedMiB << 20}
		s := Survey{Members: []Member{m, m, m}, Keys: c.keys}
		var r Report
		r.EstimatePause(s, Settings{ElectionTimeout: c.election, NumClientURLs: 1}, c.measured)
		require.Regexp(t, c.want, fmt.Sprint(r))
		require.Equal(t, c.warns, strings.Contains(fmt.Sprint(r), warning), r)
	}
	var r Report
	r.EstimatePause(Survey{}, Settings{ElectionTimeout: time.Second, NumClientURLs: 2, IsPod: true}, Timing{})
	require.Regexp(t, "about 7s .* 19s if etcd is stopped", fmt.Sprint(r))
}
