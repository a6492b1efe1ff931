package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// runMain calls Main with arguments that do not start a server, and returns its output.
func runMain(t *testing.T, environ []string, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs strings.Builder
	code = Main(t.Context(), nil, args, environ, &out, &errs)
	return code, out.String(), errs.String()
}

func TestVersion(t *testing.T) {
	// Programs parse this output, so its first four lines must have the same form as etcd's.
	code, stdout, stderr := runMain(t, []string{"ETCD_MAX_TXN_OPS=wrong"}, "--version")
	require.Zero(t, code)
	require.Empty(t, stderr)
	lines := strings.Split(strings.TrimSuffix(stdout, "\n"), "\n")
	require.Len(t, lines, 5)
	require.Equal(t, "etcd Version: 3.7.5", lines[0])
	require.Regexp(t, `^Git SHA: .+$`, lines[1])
	require.Equal(t, "Go Version: "+runtime.Version(), lines[2])
	require.Equal(t, "Go OS/Arch: "+runtime.GOOS+"/"+runtime.GOARCH, lines[3])
	require.Regexp(t, `^Pebbledash Version: .+$`, lines[4])

	code, byCommand, _ := runMain(t, nil, "version")
	require.Zero(t, code)
	require.Equal(t, stdout, byCommand)
}

// A plain "go install" or "go build" sets no linker flags. The version then comes from Go's build information.
func TestVersionFromBuildInfo(t *testing.T) {
	const sha = "3d5ef93abcde0123456789abcdef0123456789ab"
	for _, c := range []struct {
		module, revision, version, commit string
	}{
		{"", "", unreleased, "Not provided"},
		{"(devel)", "", unreleased, "Not provided"},
		{"(devel)", sha, unreleased, sha},
		{"v1.2.3", "", "v1.2.3", "Not provided"},
		{"v0.0.0-20261221044600-3d5ef93abcde", "", unreleased, "3d5ef93abcde"},
		{"v1.2.4-0.20261221044600-3d5ef93abcde+dirty", sha, unreleased, sha},
	} {
		info := &debug.BuildInfo{Main: debug.Module{Version: c.module}}
		if c.revision != "" {
			info.Settings = []debug.BuildSetting{{Key: "vcs.revision", Value: c.revision}}
		}
		ver, commit := versionFromBuildInfo(info)
		require.Equal(t, c.version, ver)
		require.Equal(t, c.commit, commit)
	}
}

// The chart, the images in all manifests and the changelog name the version of the source.
func TestOneVersion(t *testing.T) {
	checkout := os.DirFS("../../../..")
	named := regexp.MustCompile(`(?m)(?:pebbledash(?:/etcd)?:|imageTag: |^appVersion: |^version: )v?(\d+\.\d+\.\d+[\w.-]*)`)
	found := 0
	require.NoError(t, fs.WalkDir(checkout, "manifests", func(path string, _ fs.DirEntry, err error) error {
		if ext := filepath.Ext(path); err != nil || (ext != ".yaml" && ext != ".md") {
			return err
		}
		content, err := fs.ReadFile(checkout, path)
		for _, match := range named.FindAllSubmatch(content, -1) {
			require.Equal(t, release, "v"+string(match[1]), path)
			found++
		}
		return err
	}))
	require.Greater(t, found, 5)
	changelog, err := fs.ReadFile(checkout, "CHANGELOG.md")
	require.NoError(t, err)
	require.Regexp(t, `(?m)^## `+regexp.QuoteMeta(release)+`( |$)`, string(changelog))
}

func TestHelp(t *testing.T) {
	code, stdout, stderr := runMain(t, nil, "--help")
	require.Zero(t, code)
	require.Empty(t, stderr)
	require.Contains(t, stdout, "Pebbledash is a database")
	for _, c := range NewCommand(nil, nil).Commands() {
		if !c.Hidden {
			require.Contains(t, stdout, c.Short, "commandList lacks a command")
		}
	}
	require.Contains(t, stdout, "\nClient traffic flags:\n")
	require.Contains(t, stdout, "--listen-client-urls")
	require.Regexp(t, `(?m)^  snapshot  +Restore snapshots`, stdout)
	require.NotContains(t, stdout, "grpc-proxy  ")

	code, stdout, _ = runMain(t, nil, "snapshot", "help")
	require.Zero(t, code)
	require.Regexp(t, `(?m)^  restore  +`, stdout)

	code, stdout, _ = runMain(t, nil, "history")
	require.Zero(t, code)
	require.Regexp(t, `(?m)^  versions  +`, stdout)
}

func TestErrors(t *testing.T) {
	for _, c := range []struct {
		name    string
		environ []string
		args    []string
		code    int
		stderr  string
	}{
		{
			name: "unknown flag", args: []string{"--nonsense"}, code: exitUsage,
			stderr: "error: unknown flag: --nonsense\nsee pebbledash --help\n",
		},
		{
			name: "a misspelt flag", args: []string{"--data-dri=x"}, code: exitUsage,
			stderr: "error: unknown flag: --data-dri; did you mean --data-dir?\nsee pebbledash --help\n",
		},
		{
			name: "a misspelt flag with one dash", args: []string{"-data-dri=x"}, code: exitUsage,
			stderr: "error: unknown shorthand flag: 'd' in -data-dri=x; did you mean --data-dir?\nsee pebbledash --help\n",
		},
		{
			name: "an unknown short flag", args: []string{"-x"}, code: exitUsage,
			stderr: "error: unknown shorthand flag: 'x' in -x\nsee pebbledash --help\n",
		},
		{
			name: "control characters", args: []string{"--a\x1b[31m\u009b\rß"}, code: exitUsage,
			stderr: `error: unknown flag: --a\x1b[31m\u009b\rß` + "\nsee pebbledash --help\n",
		},
		{
			name: "a misspelt flag of a subcommand", args: []string{"snapshot", "restore", "--data-dri=x"}, code: exitUsage,
			stderr: "error: unknown flag: --data-dri; did you mean --data-dir?\nsee pebbledash --help\n",
		},
		{
			name: "an unknown command", args: []string{"snapshot", "save", "x.db"}, code: exitUsage,
			stderr: "error: pebbledash snapshot has no command \"save\"; use etcdctl snapshot save to take a snapshot\nsee pebbledash --help\n",
		},
		{
			name: "an unknown command, with a flag", args: []string{"backup", "--repository=x"}, code: exitUsage,
			stderr: "error: unknown flag: --repository; use pebbledash backup create to take a backup\nsee pebbledash --help\n",
		},
		{
			name: "a restore without a backup", args: []string{"backup", "restore"}, code: exitUsage,
			stderr: "error: specify what to restore: give a backup ID or the word \"latest\", or set --at\nsee pebbledash --help\n",
		},
		{
			name: "a restore of two backups", args: []string{"backup", "restore", "a", "b"}, code: exitUsage,
			stderr: "error: expected one backup ID, but got 2 arguments\nsee pebbledash --help\n",
		},
		{
			name: "a restore of a backup and a moment", args: []string{"backup", "restore", "latest", "--at=5"}, code: exitUsage,
			stderr: "error: --at cannot be combined with a backup ID\nsee pebbledash --help\n",
		},
		{
			name: "a restore of a line without a moment", args: []string{"backup", "restore", "20261201T140500.000Z", "--line=x"}, code: exitUsage,
			stderr: "error: --line needs --at\nsee pebbledash --help\n",
		},
		{
			name: "a command of etcdctl", args: []string{"get", "k"}, code: exitUsage,
			stderr: "error: \"get\" is an etcdctl command: run etcdctl get\nsee pebbledash --help\n",
		},
		{
			name: "a unit", args: []string{"--snapshot-count=100ms"}, code: exitUsage,
			stderr: "error: --snapshot-count must be a whole number, 0 or more, not \"100ms\"\nsee pebbledash --help\n",
		},
		{
			name: "no flag at all", args: []string{"start"}, code: exitUsage,
			stderr: "error: \"start\" is not a known command or flag\nsee pebbledash --help\n",
		},
		{
			name: "flags of etcd that cannot be ignored", code: exitUsage,
			args: []string{"-proxy=on", "--discovery=https://discovery.etcd.io/x", "--initial-cluster=default=http://localhost:2380"},
			stderr: "error: --proxy: on is not supported: Pebbledash has no proxy mode; use etcd's proxy instead " +
				"(etcd grpc-proxy start --endpoints=...)\n" +
				"error: --discovery is not supported: the v2 discovery service no longer exists; " +
				"use --initial-cluster, --discovery-srv or --discovery-endpoints\n",
		},
		{
			name: "etcd's gateway", args: []string{"gateway", "start", "--endpoints=a:1"}, code: exitUsage,
			stderr: "error: pebbledash has no gateway command; run etcd's proxy in front of Pebbledash: " +
				"etcd gateway start --endpoints=HOST:2379,... --listen-addr=127.0.0.1:23790\n",
		},
		{
			name: "a missing configuration file", args: []string{"-config-file=/nowhere/etcd.yml"}, code: exitFailed,
			stderr: "error: --config-file: open /nowhere/etcd.yml: no such file or directory\n",
		},
		{
			name: "a variable beside a configuration file", environ: []string{"ETCD_QUOTA_BACKEND_BYTES=8Gi"}, code: exitFailed,
			args: []string{"-config-file=/nowhere/etcd.yml"}, stderr: "error: --config-file: open /nowhere/etcd.yml: no such file or directory\n",
		},
		{
			name: "several errors", args: []string{"--max-txn-ops=0", "--log-level=loud"}, code: exitUsage,
			stderr: "error: --max-txn-ops must be between 1 and 2147483647, not 0\n" +
				"error: --log-level must be debug, info, warn, error, panic or fatal, not \"loud\"\n",
		},
		{
			name: "environment", environ: []string{"ETCD_FORCE_NEW_CLUSTER=maybe"}, code: exitUsage,
			stderr: "error: ETCD_FORCE_NEW_CLUSTER: --force-new-cluster must be true or false, not \"maybe\"\n",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			code, stdout, stderr := runMain(t, c.environ, c.args...)
			require.Equal(t, c.code, code)
			require.Empty(t, stdout)
			require.Equal(t, c.stderr, stderr)
		})
	}
}

// A service manager should restart the process after a panic (exit code 2), but not after invalid flags.
// So the exit codes must differ.
func TestExitCodes(t *testing.T) {
	require.NotContains(t, []int{0, exitFailed, 2}, exitUsage)
	unit, err := os.ReadFile("../../../../manifests/systemd/pebbledash@.service")
	require.NoError(t, err)
	require.Contains(t, string(unit), fmt.Sprintf("\nRestartPreventExitStatus=%d\n", exitUsage))
}

// A command must exit soon after a stop signal, even if its work hangs.
func TestCommandStopTimeout(t *testing.T) {
	c := clock.NewManual(time.Unix(0, 0))
	ctx, cancel := context.WithCancel(t.Context())
	stuck := make(chan struct{})
	ended := make(chan error, 1)
	defer close(stuck)
	go func() {
		ended <- WithStopTimeout(ctx, c, StopTimeout, func() error {
			<-stuck
			return nil
		})
	}()
	cancel()
	c.WaitForTimers(1)
	c.Advance(StopTimeout - 1)
	require.Empty(t, ended)
	c.Advance(1)
	require.ErrorContains(t, <-ended, "gave up after waiting 25s")

	failure := errors.New("no luck")
	require.ErrorIs(t, WithStopTimeout(ctx, c, StopTimeout, func() error { return failure }), failure)
	require.ErrorIs(t, WithStopTimeout(t.Context(), c, StopTimeout, func() error { return failure }), failure)
}

// A configuration file overrides all flags and variables.
func TestCommandReadsAFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "etcd.yml")
	require.NoError(t, os.WriteFile(path, []byte("name: of-file\nlisten-client-urls: [http://127.0.0.1:1, http://127.0.0.1:2]\n"+
		"advertise-client-urls: http://127.0.0.1:1\n"), 0o600))
	for _, how := range []struct {
		args, environ []string
	}{
		{[]string{"--config-file", path, "--name=of-flag", "--max-txn-ops=7"}, []string{"ETCD_DATA_DIR=/of/environ"}},
		{nil, []string{"ETCD_CONFIG_FILE=" + path, "ETCD_DATA_DIR=/of/environ"}},
	} {
		var got *options.CompletedConfig
		run := func(_ context.Context, cfg *options.CompletedConfig) error {
			got = cfg
			return nil
		}
		require.NoError(t, Execute(t.Context(), run, how.args, how.environ, t.Output(), t.Output()))
		require.Equal(t, "of-file", got.Name)
		require.Equal(t, "of-file.etcd", got.DataDir)
		require.Equal(t, 128, got.MaxTxnOps)
		require.Len(t, got.ListenClientURLs, 2)
		require.Len(t, got.Warnings, 1)
		require.Contains(t, got.Warnings[0], "using the configuration file "+path)
		name := got.Flags.FlagSets["member"].Lookup("name")
		require.Equal(t, "of-file", name.Value.String(), "/flagz shows the file's values")
	}
}

// The command passes the parsed flags to its runFunc, and returns the runFunc's error.
func TestCommandRuns(t *testing.T) {
	var got *options.CompletedConfig
	failure := errors.New("no luck")
	run := func(_ context.Context, cfg *options.CompletedConfig) error {
		got = cfg
		return failure
	}
	args := []string{"-name", "a", "--max-wals=1"}
	environ := []string{"ETCD_DATA_DIR=/data", "ETCD_NAME=b", "ETCD_X=1", "HOME=/home/a"}
	err := Execute(t.Context(), run, args, environ, t.Output(), t.Output())
	require.ErrorIs(t, err, failure)
	require.Equal(t, "a", got.Name)
	require.Equal(t, "/data", got.DataDir)
	require.Equal(t, []string{
		"environment variable ETCD_NAME is shadowed by flag --name",
		"unrecognized environment variable ETCD_X",
		"--max-wals has no effect: --snapshot-count decides when a log is truncated",
	}, got.Warnings)
}
