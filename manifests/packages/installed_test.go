package main

import (
	"archive/tar"
	"bytes"
	"debug/buildinfo"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestInstalled installs the packages of "make dist" in a temporary container without a network. There systemd starts
// the member; see testdata/installed.sh. The test needs root, systemd-nspawn and PEBBLEDASH_INSTALL=1.
func TestInstalled(t *testing.T) {
	if os.Getenv("PEBBLEDASH_INSTALL") == "" {
		t.Skip("make test-dist runs it, as root")
	}
	// Repackage the binary with a higher version number, to test upgrades.
	r := &release{root: "../..", out: t.TempDir(), work: t.TempDir(), version: "v99.0.0", time: time.Unix(1_900_000_000, 0)}
	p := &program{arch: runtime.GOARCH, binary: programOf(t), manual: []byte(".TH"), completions: map[string][]byte{"bash": {'\n'}, "fish": {'\n'}, "zsh": {'\n'}}}
	require.NoError(t, r.buildEtcdTools(p))
	require.NoError(t, r.gatherLicenses(p))
	info, err := buildinfo.ReadFile(p.binary)
	require.NoError(t, err)
	require.Greater(t, len(info.Deps), 100)
	for _, m := range info.Deps {
		if !bytes.Contains(p.licenses, []byte("= "+m.Path+"@"+m.Version+"/")) {
			t.Errorf("the licence of %s is missing", m.Path)
		}
	}
	require.NoError(t, r.writePackages(p))

	for _, kind := range []string{"deb", "rpm"} {
		t.Run(kind, func(t *testing.T) {
			machine := packageArch(kind)
			file := globOne(t, "../../dist/*"+machine+"."+kind)
			newer := globOne(t, r.out+"/*."+kind)
			boot(t, file, newer, "../../docs/configuration.md")
		})
	}
}

// packageArch returns this machine's architecture as "rpm" or "deb" packages spell it.
func packageArch(kind string) string {
	if kind == "rpm" {
		return map[string]string{"amd64": "x86_64", "arm64": "aarch64"}[runtime.GOARCH]
	}
	return runtime.GOARCH
}

func globOne(t *testing.T, pattern string) string {
	t.Helper()
	found, err := filepath.Glob(pattern)
	require.NoError(t, err)
	require.Len(t, found, 1, "%s; make dist makes it", pattern)
	path, err := filepath.Abs(found[0])
	require.NoError(t, err)
	return path
}

// programOf unpacks the released binary for this machine's architecture, and returns its path.
func programOf(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "pebbledash")
	for a := tar.NewReader(unpack(t, open(t, globOne(t, "../../dist/*-"+runtime.GOARCH+".tar.gz")))); ; {
		h, err := a.Next()
		require.NoError(t, err)
		if filepath.Base(h.Name) == "pebbledash" && h.Typeflag == tar.TypeReg {
			content, err := io.ReadAll(a)
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(path, content, 0o600))
			return path
		}
	}
}

// boot starts systemd on a copy of this machine's file system, and runs testdata/installed.sh there as a service. The
// test fails if the script fails.
func boot(t *testing.T, args ...string) {
	t.Helper()
	top := t.TempDir()
	mount := func(kind, on, options string) {
		require.NoError(t, syscall.Mount(kind, on, kind, 0, options), "%s needs root", kind)
		t.Cleanup(func() { require.NoError(t, syscall.Unmount(on, syscall.MNT_DETACH)) })
	}
	mount("tmpfs", top, "")
	for _, name := range []string{"upper", "work", "root", "files"} {
		require.NoError(t, os.Mkdir(filepath.Join(top, name), 0o755))
	}
	root := filepath.Join(top, "root")
	mount("overlay", root, fmt.Sprintf("lowerdir=/,upperdir=%s/upper,workdir=%s/work", top, top))

	// The container has its own /tmp, so copy the script and its input files to a directory that it can see.
	command := "/files/installed.sh"
	for _, path := range append([]string{"testdata/installed.sh"}, args...) {
		content, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(top, "files", filepath.Base(path)), content, 0o755))
	}
	for _, path := range args {
		command += " /files/" + filepath.Base(path)
	}
	service := fmt.Sprintf("[Service]\nType=oneshot\nExecStart=/bin/bash -c '%s >/files/log 2>&1; echo $$? >/files/status'\nExecStopPost=systemctl --no-block exit\n", command)
	require.NoError(t, os.WriteFile(filepath.Join(root, "etc/systemd/system/installed.service"), []byte(service), 0o644))

	cmd := exec.CommandContext(t.Context(), "systemd-nspawn", "--directory="+root, "--machine=pebbledash-installed", "--register=no", "--keep-unit",
		"--private-network", "--bind="+top+"/files:/files", "--console=pipe", "--boot", "--", "--unit=installed.service")
	console, err := cmd.CombinedOutput()
	log, lerr := os.ReadFile(filepath.Join(top, "files/log"))
	status, serr := os.ReadFile(filepath.Join(top, "files/status"))
	require.NoError(t, errors.Join(err, lerr, serr), "%s", console)
	require.Equal(t, "0\n", string(status), "%s", log)
}
