package rights

import (
	"bufio"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// wrapperScript writes a script and returns its path. The script runs the given command, and then the server.
//
// Call wrapperScript before t.Parallel. If another test forks while the script is being written, running the
// script fails with ETXTBSY.
func wrapperScript(t *testing.T, command string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "pebbledash")
	require.NoError(t, os.WriteFile(path, []byte("#!/bin/sh\n"+command+"\nexec '"+target.Path+"' \"$@\"\n"), 0o700))
	return path
}

func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput()
	require.NoError(t, err, "%s: %q", args, out)
	return string(out)
}

// eachFile calls fn for everything below dir.
func eachFile(t *testing.T, dir string, fn func(path string, mode fs.FileMode)) {
	t.Helper()
	require.NoError(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil && path != dir {
			fn(path, info.Mode())
		}
		return err
	}))
}

func TestFilesArePrivate(t *testing.T) {
	program := wrapperScript(t, "umask 0")
	t.Parallel()
	shared := func(dir string) (all []string) {
		eachFile(t, dir, func(path string, mode fs.FileMode) {
			if mode&0o077 != 0 {
				all = append(all, path)
			}
		})
		return all
	}
	data := t.TempDir()
	made := t.TempDir()
	require.NoError(t, os.Chmod(data, 0o755)) // the mode that the kubelet uses
	m := start(t, nil, server.Config{Binary: program, DataDir: data})
	m.put(t, "k", "v")
	run(t, program, "backup", "create", "--allow-unencrypted", "--repository="+made+"/backups", "--endpoints="+m.Endpoint())
	run(t, program, "backup", "restore", "latest", "--repository="+made+"/backups", "--data-dir="+made+"/restored")
	require.NoError(t, m.Kill())
	require.DirExists(t, data+"/member/history")
	assert.Empty(t, shared(data))
	assert.Empty(t, shared(made))

	// Make all files world-readable, as older Pebbledash releases did. At its next start the member must make its own
	// files private, and leave the operator's file "notes" alone.
	require.NoError(t, os.WriteFile(data+"/notes", nil, 0o600))
	eachFile(t, data, func(path string, mode fs.FileMode) { require.NoError(t, os.Chmod(path, mode|0o044)) })
	require.NoError(t, m.Restart(t.Context()))
	require.NoError(t, m.Kill())
	assert.Equal(t, []string{data + "/notes"}, shared(data))
}

func TestStoredTextIsEscaped(t *testing.T) {
	t.Parallel()
	const text = "planted\x1b]0;title\a\u009b2J\r"
	m := start(t, nil, server.Config{})
	unknown, err := (&runtime.Unknown{TypeMeta: runtime.TypeMeta{APIVersion: "v9", Kind: "Novelty\x1b[2J"}}).Marshal()
	require.NoError(t, err)
	m.put(t, "/registry/pods/a/b", "k8s:enc:aescbc:v1:"+text+"\nkind:x")
	m.put(t, "/registry/pods/a/"+text, "k8s\x00"+string(unknown))
	check := func(out string) {
		t.Helper()
		assert.Contains(t, out, "planted")
		assert.Empty(t, regexp.MustCompile(`[^\P{Cc}\n\t]`).FindAllString(out, -1), "%q", out)
	}
	for _, args := range []string{"diff", "changes", "changes -w json", "versions pods/b -w yaml"} {
		check(run(t, target.Path, strings.Fields("history "+args+" -n a --from=1 --endpoints="+m.Endpoint())...))
	}
	_, table := get(t, nil, m.plain+apiPath+"objectversions?includeObject=None", "Accept", "application/json;as=Table;v=v1;g=meta.k8s.io")
	check(table)
	_, err = m.Stop()
	require.NoError(t, err)
	dump := run(t, target.Path, "dump", m.DataDir(), "-w", "yaml")
	check(dump)
	assert.NotContains(t, dump, "\nkind)", "stored text has left its comment")
	assert.Contains(t, run(t, target.Path, "dump", m.DataDir()), text, "a pipe gets the exact bytes")
}

// The member must exit with code 64. systemd does not restart a member that exits with this code.
func TestSecureURLWithoutCertificate(t *testing.T) {
	t.Parallel()
	urls, err := server.FreeURLs(3)
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), target.Path, "--data-dir="+t.TempDir(), "--listen-operators-urls="+https(urls[0]),
		"--listen-client-urls="+urls[1], "--advertise-client-urls="+urls[1], "--listen-peer-urls="+urls[2])
	out, _ := cmd.CombinedOutput()
	require.Equal(t, 64, cmd.ProcessState.ExitCode(), "%s", out)
	require.Contains(t, string(out), "--cert-file and --key-file are required to listen on "+https(urls[0]))
}

// Unauthenticated callers open more connections than the member's file limit allows. Health probes, legitimate requests
// and an existing watch must keep working.
func TestIdleUnauthenticatedConnections(t *testing.T) {
	const files = 256
	program := wrapperScript(t, "ulimit -n "+strconv.Itoa(files))
	t.Parallel()
	m := start(t, newAuthority(t), server.Config{Binary: program})
	watch, err := send(t.Context(), m.clientTLS(t, "root"), http.MethodGet, m.secure+apiPath+"clustermembers?watch=true&allowWatchBookmarks=true")
	require.NoError(t, err)
	defer watch.Body.Close()
	for _, url := range []string{m.plain, m.metrics} {
		for _, says := range []string{"", "GET /version HTTP/1.1\r\nHost: a\r\n\r\n"} {
			for range files {
				conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", strings.TrimPrefix(url, "http://"))
				require.NoError(t, err)
				t.Cleanup(func() { _ = conn.Close() })
				if says != "" {
					require.NoError(t, conn.SetDeadline(clock.Real{}.Now().Add(testTimeout)))
					_, err = io.WriteString(conn, says)
					require.NoError(t, err)
					_, err = conn.Read(make([]byte, 1))
					require.NoError(t, err)
				}
			}
		}
	}
	for _, url := range []string{m.metrics, m.secure, m.Endpoint()} {
		code, _ := get(t, m.clientTLS(t, "root"), url+"/version")
		require.Equal(t, http.StatusOK, code, url)
	}
	peer, err := server.FreeURLs(1)
	require.NoError(t, err)
	_, err = m.root.MemberAddAsLearner(t.Context(), peer)
	require.NoError(t, err)
	for lines := bufio.NewScanner(watch.Body); !strings.Contains(lines.Text(), "Learner"); {
		require.True(t, lines.Scan(), "the watch has ended: %v", lines.Err())
	}
}

// Each compaction adds tables to the history. Together they are more than the member may open.
func TestHistoryUnderLowFileLimit(t *testing.T) {
	const files = 256
	program := wrapperScript(t, "ulimit -n "+strconv.Itoa(files))
	t.Parallel()
	m := start(t, nil, server.Config{Binary: program})
	for i := range files {
		m.put(t, "/registry/pods/a/b", strconv.Itoa(i))
		put, err := m.root.Put(t.Context(), "/registry/configmaps/a/b", strconv.Itoa(i))
		require.NoError(t, err)
		_, err = m.root.Compact(t.Context(), put.Header.Revision, clientv3.WithCompactPhysical())
		require.NoError(t, err)
	}
	require.NoError(t, m.Kill())
	require.NoError(t, m.Restart(t.Context()))
	versions := run(t, target.Path, "history", "versions", "pods/b", "-n", "a", "--from=1", "--endpoints="+m.Endpoint())
	require.Greater(t, strings.Count(versions, "\n"), files/2, versions)
	log, err := os.ReadFile(m.LogPath())
	require.NoError(t, err)
	require.NotContains(t, string(log), "too many open files")
}
