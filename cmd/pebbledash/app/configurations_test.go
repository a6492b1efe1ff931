package app

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestConfigurations starts a member with the etcd configurations of well-known projects, and shows how the member
// interprets them. The commands are:
//
//	flags       One flag per line.
//	variables   One environment variable per line; "-- " begins a flag.
//	file        A configuration file in YAML.
//
// Each command prints the flags in /flagz that differ from their defaults, and the configuration warnings in the
// log. Addresses and paths in the script are placeholders for free ports and temporary files.
func TestConfigurations(t *testing.T) {
	certs := &pki{dir: t.TempDir()}
	certs.issue(t, "server")
	datadriven.RunTest(t, "testdata/configurations.txt", func(t *testing.T, d *datadriven.TestData) string {
		e := newMemberEnv(t, certs.dir)
		var args, environ []string
		switch d.Cmd {
		case "flags":
			args = strings.Split(e.expand(d.Input), "\n")
		case "variables":
			for line := range strings.SplitSeq(e.expand(d.Input), "\n") {
				if flag, ok := strings.CutPrefix(line, "-- "); ok {
					args = append(args, flag)
				} else {
					environ = append(environ, line)
				}
			}
		case "file":
			path := filepath.Join(t.TempDir(), "etcd.yml")
			require.NoError(t, os.WriteFile(path, []byte(e.expand(d.Input)), 0o600))
			args = []string{"--config-file=" + path}
			e.names = append(e.names, path, "/etc/etcd.yml")
		default:
			d.Fatalf(t, "unknown command %q", d.Cmd)
		}
		return e.runMember(t, args, environ)
	})
}

// memberEnv is the environment in which one member runs. It maps the placeholder paths and addresses in the script to
// real ones.
type memberEnv struct {
	// names holds pairs: each real value is followed by its placeholder.
	names   []string
	metrics string
}

func newMemberEnv(t *testing.T, certs string) *memberEnv {
	t.Helper()
	e := &memberEnv{}
	script := []string{
		"127.0.0.1:2379", "127.0.0.1:2381", "192.0.2.1:2379", "192.0.2.1:2380", "localhost:2379", "localhost:2380",
	}
	free := freeAddresses(t, len(script))
	slices.Sort(free) // The output lists URLs in sorted order, so the real addresses must sort like their placeholders.
	for i, address := range script {
		e.names = append(e.names, free[i], address)
	}
	e.metrics = free[1]
	e.names = append(e.names, t.TempDir(), "/var/lib", certs, "/pki")
	return e
}

func (e *memberEnv) expand(script string) string {
	backwards := slices.Clone(e.names)
	slices.Reverse(backwards)
	return strings.NewReplacer(backwards...).Replace(script)
}

// runMember starts the member, reports its flags and warnings, and stops it.
func (e *memberEnv) runMember(t *testing.T, args, environ []string) string {
	t.Helper()
	var log lockedBuffer
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	run := func(ctx context.Context, cfg *options.CompletedConfig) error {
		r := runner{logClock: stoppedClock(), open: open, clock: clock.Real{}, stdout: io.Discard, stderr: &log}
		return r.run(ctx, cfg)
	}
	done := make(chan error, 1)
	go func() { done <- cli.Execute(ctx, run, args, environ, io.Discard, io.Discard) }()
	for !strings.Contains(log.String(), "ready to serve client requests") {
		select {
		case err := <-done:
			return fmt.Sprintf("error: %v\n", err)
		case <-time.After(5 * time.Millisecond):
		}
	}
	answer, err := http.Get("http://" + e.metrics + "/flagz")
	require.NoError(t, err)
	page, err := io.ReadAll(answer.Body)
	require.NoError(t, errors.Join(err, answer.Body.Close()))
	cancel()
	require.NoError(t, <-done)

	defaults := map[string]string{"listen-metrics-urls": "http://" + e.metrics} // added by the test
	for _, fs := range options.New().Flags().FlagSets {
		fs.VisitAll(func(f *pflag.Flag) {
			if _, ok := defaults[f.Name]; !ok {
				defaults[f.Name] = f.Value.String()
			}
		})
	}
	for _, dependsOnMachine := range []string{"block-cache-mib", "memtable-mib", "watch-cache-max-mib"} {
		delete(defaults, dependsOnMachine)
	}
	var out strings.Builder
	for _, flag := range regexp.MustCompile(`(?m)^([a-z-]+)[:= ]+(.*)$`).FindAllStringSubmatch(string(page), -1) {
		if standard, ok := defaults[flag[1]]; ok && standard != flag[2] && flag[2] != "CLASSIFIED" {
			fmt.Fprintf(&out, "%s=%s\n", flag[1], flag[2])
		}
	}
	for line := range strings.Lines(log.String()) {
		var entry struct{ Msg, Warning string }
		if json.Unmarshal([]byte(line), &entry) == nil && entry.Msg == "configuration" {
			fmt.Fprintf(&out, "log: %s\n", entry.Warning)
		}
	}
	return strings.NewReplacer(e.names...).Replace(out.String())
}
