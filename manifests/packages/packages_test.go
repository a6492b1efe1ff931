package main

import (
	"archive/tar"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/CycloneDX/cyclonedx-go"
	"github.com/blakesmith/ar"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/stretchr/testify/require"
)

// buildTestRelease builds a release with a dummy file as the program. The bill of materials is generated from the test
// binary.
func buildTestRelease(t *testing.T, version string) *release {
	t.Helper()
	r := &release{root: "../..", out: t.TempDir(), work: t.TempDir(), version: version, time: time.Unix(1_800_000_000, 0).UTC()}
	p := &program{
		arch: "arm64", binary: filepath.Join(r.work, "program"), libc: "2.36", manual: []byte(".TH"), licenses: []byte("l"),
		completions: map[string][]byte{"bash": []byte("b"), "fish": []byte("f"), "zsh": []byte("z")},
	}
	require.NoError(t, os.WriteFile(p.binary, []byte("program"), 0o600))
	p.etcdctl = p.binary
	p.etcdutl = p.binary
	for _, step := range []func(*program) error{r.writeArchive, r.writePackages, r.writeImages} {
		require.NoError(t, step(p))
	}
	var err error
	p.binary, err = os.Executable()
	require.NoError(t, err)
	p.etcdctl = p.binary
	p.etcdutl, err = exec.LookPath("go") // It has none of the test binary's modules.
	require.NoError(t, err)
	require.NoError(t, r.writeSBOM(p))
	require.NoError(t, r.writeChecksums())
	return r
}

func TestRelease(t *testing.T) {
	r := buildTestRelease(t, "v1.2.3-rc.1")
	names, err := filepath.Glob(r.out + "/*")
	require.NoError(t, err)
	for i := range names {
		names[i] = filepath.Base(names[i])
	}
	require.Equal(t, []string{
		"SHA256SUMS",
		"pebbledash-1.2.3.rc.1-1.aarch64.rpm",
		"pebbledash-v1.2.3-rc.1-linux-arm64.cdx.json",
		"pebbledash-v1.2.3-rc.1-linux-arm64.etcd.tar",
		"pebbledash-v1.2.3-rc.1-linux-arm64.oci.tar",
		"pebbledash-v1.2.3-rc.1-linux-arm64.tar.gz",
		"pebbledash_1.2.3.rc.1-1_arm64.deb",
	}, names)

	t.Run("archive", func(t *testing.T) {
		const folder = "pebbledash-v1.2.3-rc.1-linux-arm64/"
		files := filesOf(t, unpack(t, open(t, r.out+"/"+names[5])))
		require.EqualValues(t, 0o755, files[folder+"pebbledash"].Mode)
		for _, name := range []string{
			"LICENSE", "LICENSES", "README.md", "pebbledash.1", "completions/pebbledash.bash", "systemd/pebbledash@.service",
			"systemd/pebbledash-backup.service", "systemd/pebbledash-mirror.service", "systemd/mirror.env", "systemd/m3.env", "monitoring/rules.yaml",
		} {
			require.Contains(t, files, folder+name)
		}
	})
	t.Run("deb", func(t *testing.T) { checkDeb(t, r.out+"/"+names[6]) })
	t.Run("rpm", func(t *testing.T) { checkRPM(t, r.out+"/"+names[1]) })
	t.Run("image", func(t *testing.T) { checkImage(t, r, r.out+"/"+names[4]) })
	t.Run("image like etcd's", func(t *testing.T) {
		img, err := tarball.ImageFromPath(r.out+"/"+names[3], nil)
		require.NoError(t, err)
		config, err := img.ConfigFile()
		require.NoError(t, err)
		require.Equal(t, "0:0", config.Config.User)
		require.Equal(t, []string{"/usr/local/bin/etcd"}, slices.Concat(config.Config.Entrypoint, config.Config.Cmd))
		checkLayers(t, img, "/usr/local/bin/pebbledash")
	})
	t.Run("materials", func(t *testing.T) {
		content, err := os.ReadFile(r.out + "/" + names[2])
		require.NoError(t, err)
		require.True(t, json.Valid(content))
		for _, want := range []string{`"CycloneDX"`, `"pkg:golang/github.com/goreleaser/nfpm/v2@v2.`, `"pkg:golang/std@1.`, `"glibc"`} {
			require.Contains(t, string(content), want)
		}
		var bom cyclonedx.BOM
		require.NoError(t, json.Unmarshal(content, &bom))
		listed := map[string]int{}
		for _, c := range *bom.Components {
			listed[c.BOMRef]++
		}
		needs := map[string][]string{}
		for _, d := range *bom.Dependencies {
			needs[d.Ref] = *d.Dependencies
			for _, ref := range *d.Dependencies {
				require.Equal(t, 1, listed[ref], ref)
			}
		}
		require.Subset(t, needs[bom.Metadata.Component.BOMRef], []string{"etcdctl", "etcdutl"})
		require.Greater(t, len(needs["etcdctl"]), len(needs["etcdutl"]))
		require.NotEmpty(t, needs["etcdutl"])
	})
	t.Run("again", func(t *testing.T) {
		sums := func(r *release) string {
			content, err := os.ReadFile(r.out + "/SHA256SUMS")
			require.NoError(t, err)
			return string(content)
		}
		require.Equal(t, sums(r), sums(buildTestRelease(t, "v1.2.3-rc.1")))
	})
}

func open(t *testing.T, path string) io.Reader {
	t.Helper()
	f, err := os.Open(path)
	require.NoError(t, err)
	t.Cleanup(func() { _ = f.Close() })
	return f
}

func unpack(t *testing.T, r io.Reader) io.Reader {
	t.Helper()
	z, err := gzip.NewReader(r)
	require.NoError(t, err)
	return z
}

// filesOf reads an archive, and returns its headers by name.
func filesOf(t *testing.T, r io.Reader) map[string]*tar.Header {
	t.Helper()
	files := map[string]*tar.Header{}
	for a := tar.NewReader(r); ; {
		h, err := a.Next()
		if errors.Is(err, io.EOF) {
			return files
		}
		require.NoError(t, err)
		files[strings.TrimPrefix(h.Name, "./")] = h
	}
}

func checkDeb(t *testing.T, path string) {
	t.Helper()
	members := map[string]io.Reader{}
	for a := ar.NewReader(open(t, path)); ; {
		h, err := a.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		require.NoError(t, err)
		content, err := io.ReadAll(a)
		require.NoError(t, err)
		members[strings.Trim(h.Name, "/ ")] = strings.NewReader(string(content))
	}
	control := map[string]string{}
	for a := tar.NewReader(unpack(t, members["control.tar.gz"])); ; {
		h, err := a.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		require.NoError(t, err)
		content, err := io.ReadAll(a)
		require.NoError(t, err)
		control[strings.TrimPrefix(h.Name, "./")] = string(content)
	}
	require.Contains(t, control["control"], "Version: 1.2.3~rc.1-1\n")
	require.Contains(t, control["control"], "Architecture: arm64\n")
	require.ElementsMatch(t, []string{"/etc/pebbledash/pebbledash.env", "/etc/pebbledash/mirror.env"}, strings.Fields(control["conffiles"]),
		"an upgrade keeps what was changed")
	require.NotContains(t, control["postinst"], "enable", "the operator enables the units")
	require.NotContains(t, control["postrm"], "rm -", "removing the package must keep the data")

	files := filesOf(t, unpack(t, members["data.tar.gz"]))
	for name, mode := range map[string]int64{
		"usr/bin/pebbledash": 0o755, "usr/lib/systemd/system/pebbledash.service": 0o644, "etc/pebbledash/pebbledash.env": 0o600,
		"usr/lib/sysusers.d/pebbledash.conf": 0o644, "usr/share/man/man1/pebbledash.1.gz": 0o644,
		"usr/share/bash-completion/completions/pebbledash": 0o644, licensesPath: 0o644,
		"usr/lib/systemd/system/pebbledash-backup.service": 0o644, "usr/share/pebbledash/backup.env": 0o644,
		"usr/lib/systemd/system/pebbledash-mirror.service": 0o644, "etc/pebbledash/mirror.env": 0o600,
		"usr/lib/pebbledash/etcdctl": 0o755, "usr/lib/pebbledash/etcdutl": 0o755,
		"usr/share/pebbledash/m1.env": 0o644, "usr/share/pebbledash/m2.env": 0o644, "usr/share/pebbledash/m3.env": 0o644,
		"usr/share/pebbledash/rules.yaml": 0o644, "usr/share/pebbledash/dashboard.json": 0o644,
	} {
		require.Contains(t, files, name)
		require.Equal(t, mode, files[name].Mode&0o777, name)
	}
	require.Equal(t, "pebbledash", files["usr/bin/"+plugin].Linkname)
	require.NotContains(t, files, "var/lib/pebbledash/", "dpkg would remove it")
}

func checkRPM(t *testing.T, path string) {
	t.Helper()
	if _, err := exec.LookPath("rpm"); err != nil {
		t.Skip("there is no rpm to read it with")
	}
	out, err := exec.CommandContext(t.Context(), "rpm", "--query", "--package", path, "--nosignature",
		"--queryformat", `%{VERSION}-%{RELEASE}.%{ARCH}\n[%{FILENAMES} %{FILEFLAGS:fflags} %{FILEMODES:perms}\n]`).CombinedOutput()
	require.NoError(t, err, string(out))
	lines := strings.Split(string(out), "\n")
	require.Equal(t, "1.2.3~rc.1-1.aarch64", lines[0])
	require.Contains(t, lines, "/etc/pebbledash/pebbledash.env cn -rw-------", "an upgrade keeps what was changed")
	require.Contains(t, lines, "/usr/bin/pebbledash  -rwxr-xr-x")
	require.Contains(t, lines, "/usr/lib/systemd/system/pebbledash-backup.service  -rw-r--r--")
	require.Contains(t, lines, "/usr/lib/systemd/system/pebbledash-mirror.service  -rw-r--r--")
	require.Contains(t, lines, "/etc/pebbledash/mirror.env cn -rw-------")
}

// checkImage reads the archive as podman, docker and containerd do, and compares the image with
// manifests/Containerfile.
func checkImage(t *testing.T, r *release, path string) {
	t.Helper()
	folder := t.TempDir()
	for a := tar.NewReader(open(t, path)); ; {
		h, err := a.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		require.NoError(t, err)
		to := filepath.Join(folder, h.Name)
		if h.Typeflag == tar.TypeDir {
			require.NoError(t, os.MkdirAll(to, 0o755))
			continue
		}
		content, err := io.ReadAll(a)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(to, content, 0o600))
	}
	index, err := layout.ImageIndexFromPath(folder)
	require.NoError(t, err)
	manifest, err := index.IndexManifest()
	require.NoError(t, err)
	require.Len(t, manifest.Manifests, 1)
	require.Equal(t, "localhost/pebbledash:v1.2.3-rc.1", manifest.Manifests[0].Annotations["io.containerd.image.name"])
	require.Equal(t, "linux/arm64", manifest.Manifests[0].Platform.String())
	img, err := index.Image(manifest.Manifests[0].Digest)
	require.NoError(t, err)
	config, err := img.ConfigFile()
	require.NoError(t, err)
	// Docker's classic image store reads manifest.json instead of the index.
	classic, err := tarball.ImageFromPath(path, nil)
	require.NoError(t, err)
	layers, err := classic.Layers()
	require.NoError(t, err)
	require.Len(t, layers, len(config.RootFS.DiffIDs))
	for i, layer := range layers {
		content, err := layer.Uncompressed()
		require.NoError(t, err)
		sum, _, err := v1.SHA256(content)
		require.NoError(t, errors.Join(err, content.Close()))
		require.Equal(t, config.RootFS.DiffIDs[i], sum)
	}

	containerfile, err := os.ReadFile(filepath.Join(r.root, "manifests/Containerfile"))
	require.NoError(t, err)
	said := func(instruction string) string {
		all := regexp.MustCompile(`(?m)^`+instruction+` (.*)$`).FindAllStringSubmatch(string(containerfile), -1)
		require.NotEmpty(t, all, instruction)
		return all[len(all)-1][1]
	}
	list := func(instruction string) (words []string) {
		require.NoError(t, json.Unmarshal([]byte(said(instruction)), &words))
		return words
	}
	require.Equal(t, list("ENTRYPOINT"), config.Config.Entrypoint)
	require.Equal(t, list("CMD"), config.Config.Cmd)
	require.Equal(t, said("USER"), config.Config.User)
	require.Equal(t, said("WORKDIR"), config.Config.WorkingDir)
	for port := range strings.FieldsSeq(said("EXPOSE")) {
		require.Contains(t, config.Config.ExposedPorts, port+"/tcp")
	}
	checkLayers(t, img, config.Config.Entrypoint[0])
}

func checkLayers(t *testing.T, img v1.Image, program string) {
	t.Helper()
	layers, err := img.Layers()
	require.NoError(t, err)
	require.Len(t, layers, 2, "the program must have its own layer, so that the other layer is shared between versions")
	files := map[string]*tar.Header{}
	for _, l := range layers {
		content, err := l.Uncompressed()
		require.NoError(t, err)
		for name, h := range filesOf(t, content) {
			files["/"+name] = h
		}
		require.NoError(t, content.Close())
	}
	var executable []string
	for name, h := range files {
		if h.Typeflag == tar.TypeReg && fs.FileMode(h.Mode)&0o111 != 0 {
			executable = append(executable, name)
		}
	}
	slices.Sort(executable)
	require.Equal(t, []string{"/usr/local/bin/etcdctl", "/usr/local/bin/etcdutl", program}, executable, "the image must contain no other program")
	require.Equal(t, "pebbledash", files["/usr/local/bin/etcd"].Linkname)
	data := files["/var/lib/pebbledash/"]
	require.EqualValues(t, 0o700, data.Mode)
	require.Equal(t, nonrootID, data.Uid)
	require.Contains(t, files, "/tmp/")
	require.Contains(t, files, "/"+licensesPath)
	require.Positive(t, files["/etc/ssl/certs/ca-certificates.crt"].Size)
}

func TestCommandUnits(t *testing.T) {
	for file, command := range map[string]string{"backup/pebbledash-backup": "backup follow ", "mirror/pebbledash-mirror": "mirror\n"} {
		unit, err := (&release{root: "../.."}).commandUnit("manifests/" + file + ".service")
		require.NoError(t, err)
		require.Contains(t, string(unit), "\nExecStart=/usr/bin/pebbledash "+command)
	}
}

func TestRefusedVersions(t *testing.T) {
	for _, version := range []string{"", "3d5ef93", "v1.2", "v1.2.3+5", "v1.2.3-"} {
		require.ErrorContains(t, (&release{version: version}).check(), "use a form like v1.2.3", version)
	}
}

func TestCompressed(t *testing.T) {
	packed, err := compressed([]byte(".TH pebbledash"))
	require.NoError(t, err)
	z, err := gzip.NewReader(strings.NewReader(string(packed)))
	require.NoError(t, err)
	page, err := io.ReadAll(z)
	require.NoError(t, err)
	require.Equal(t, ".TH pebbledash", string(page))
}
