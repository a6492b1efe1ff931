package main

import (
	"bytes"
	"compress/gzip"
	_ "embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/goreleaser/nfpm/v2"
	_ "github.com/goreleaser/nfpm/v2/deb" // registers the deb format
	"github.com/goreleaser/nfpm/v2/files"
	_ "github.com/goreleaser/nfpm/v2/rpm" // registers the rpm format
)

const (
	homepage = "https://github.com/pebbledash/pebbledash"
	summary  = "Database that replaces etcd"
)

// licensesPath is not below /usr/share/doc, because minimal systems do not install that folder.
const licensesPath = "usr/share/licenses/pebbledash/LICENSES"

// plugin is the program's name as a kubectl plugin.
const plugin = "kubectl-pebbledash"

//go:embed files/pebbledash.env
var envFile []byte

// docs/production.md takes these files of manifests/ from a package or an archive.
var (
	exampleSettings = []string{"systemd/m1.env", "systemd/m2.env", "systemd/m3.env", "backup/backup.env"}
	monitoringFiles = []string{"monitoring/prometheus.yaml", "monitoring/rules.yaml", "monitoring/dashboard.json"}
)

// packageFile describes one file in a .deb or .rpm package.
type packageFile struct {
	path string
	mode fs.FileMode
	// content holds the file's bytes. If it is nil, the source field names a file to copy.
	content []byte
	source  string
	// kind is one of the files.Type constants, or "" for a plain file.
	kind string
}

// writePackages writes the .deb and the .rpm.
func (r *release) writePackages(p *program) error {
	contents, err := r.contents(p)
	if err != nil {
		return err
	}
	number, prerelease, err := splitVersion(r.version)
	if err != nil {
		return err
	}
	for _, kind := range []string{"deb", "rpm"} {
		info := nfpm.WithDefaults(&nfpm.Info{
			Name: "pebbledash", Arch: p.arch, Platform: "linux",
			Version: number, Prerelease: prerelease, Release: "1",
			Section: "database", Priority: "optional",
			Maintainer:  "The Pebbledash authors <pebbledash@localhost>",
			Description: summary + "\nkube-apiserver, etcdctl and etcd's client libraries take it for an etcd.",
			Homepage:    homepage, License: "Apache-2.0", MTime: r.time, DisableGlobbing: true,
			Overridables: nfpm.Overridables{
				Contents: contents,
				Scripts: nfpm.Scripts{
					PostInstall: "files/postinstall.sh", PreRemove: "files/preremove.sh", PostRemove: "files/postremove.sh",
				},
				Umask: 0o022,
				RPM:   nfpm.RPM{BuildHost: "localhost", Summary: summary, Compression: "zstd"},
			},
		})
		packager, err := nfpm.Get(kind)
		if err != nil {
			return err
		}
		// GitHub would rename a file with a tilde, and SHA256SUMS would then not find it. The version inside keeps its tilde.
		name := strings.ReplaceAll(packager.ConventionalFileName(info), "~", ".")
		if err := r.write(name, func(f *os.File) error { return packager.Package(info, f) }); err != nil {
			return fmt.Errorf("%s: %w", kind, err)
		}
	}
	return nil
}

// write creates a file of the release.
func (r *release) write(name string, fill func(*os.File) error) error {
	f, err := os.Create(filepath.Join(r.out, name))
	if err != nil {
		return err
	}
	if err := fill(f); err != nil {
		f.Close()
		return err
	}
	return f.Close()
}

// contents returns the files of a package. The configuration files are marked so that upgrades do not replace them.
func (r *release) contents(p *program) (files.Contents, error) {
	template, unit, err := r.units()
	if err != nil {
		return nil, err
	}
	follower, err := r.commandUnit("manifests/backup/pebbledash-backup.service")
	if err != nil {
		return nil, err
	}
	mirror, err := r.commandUnit("manifests/mirror/pebbledash-mirror.service")
	if err != nil {
		return nil, err
	}
	sysusers, err := os.ReadFile(filepath.Join(r.root, "manifests/systemd/pebbledash.sysusers"))
	if err != nil {
		return nil, err
	}
	manual, err := compressed(p.manual)
	if err != nil {
		return nil, err
	}
	all := []packageFile{
		{path: "/usr/bin/pebbledash", mode: 0o755, source: p.binary},
		{path: "/usr/bin/" + plugin, mode: 0o777, source: "pebbledash", kind: files.TypeSymlink},
		// In /usr/bin these names belong to a distribution's etcd.
		{path: "/usr/lib/pebbledash/etcdctl", mode: 0o755, source: p.etcdctl},
		{path: "/usr/lib/pebbledash/etcdutl", mode: 0o755, source: p.etcdutl},
		{path: "/usr/lib/pebbledash/etcd", mode: 0o777, source: "../../bin/pebbledash", kind: files.TypeSymlink},
		{path: "/usr/lib/systemd/system/pebbledash.service", mode: 0o644, content: unit},
		{path: "/usr/lib/systemd/system/pebbledash@.service", mode: 0o644, content: template},
		{path: "/usr/lib/systemd/system/pebbledash-backup.service", mode: 0o644, content: follower},
		{path: "/usr/lib/systemd/system/pebbledash-mirror.service", mode: 0o644, content: mirror},
		{path: "/usr/lib/sysusers.d/pebbledash.conf", mode: 0o644, content: sysusers},
		// Only root may read these files, because their variables may hold secrets. systemd reads them as root.
		{path: "/etc/pebbledash/pebbledash.env", mode: 0o600, content: envFile, kind: files.TypeConfigNoReplace},
		{path: "/etc/pebbledash/mirror.env", mode: 0o600, source: filepath.Join(r.root, "manifests/mirror/mirror.env"), kind: files.TypeConfigNoReplace},
		{path: "/usr/share/man/man1/pebbledash.1.gz", mode: 0o644, content: manual},
		{path: "/usr/share/bash-completion/completions/pebbledash", mode: 0o644, content: p.completions["bash"]},
		{path: "/usr/share/fish/vendor_completions.d/pebbledash.fish", mode: 0o644, content: p.completions["fish"]},
		{path: "/usr/share/zsh/site-functions/_pebbledash", mode: 0o644, content: p.completions["zsh"]},
		{path: "/usr/share/doc/pebbledash/copyright", mode: 0o644, source: filepath.Join(r.root, "LICENSE")},
		{path: "/" + licensesPath, mode: 0o644, content: p.licenses},
		{path: "/usr/share/doc/pebbledash/CHANGELOG.md", mode: 0o644, source: filepath.Join(r.root, "CHANGELOG.md")},
	}
	for _, file := range slices.Concat(exampleSettings, monitoringFiles) {
		all = append(all, packageFile{path: "/usr/share/pebbledash/" + filepath.Base(file), mode: 0o644, source: filepath.Join(r.root, "manifests", file)})
	}
	var contents files.Contents
	for i, f := range all {
		if f.content != nil {
			f.source = filepath.Join(r.work, fmt.Sprintf("%s-%d", p.arch, i))
			if err := os.WriteFile(f.source, f.content, 0o600); err != nil {
				return nil, err
			}
		}
		contents = append(contents, &files.Content{
			Source: f.source, Destination: f.path, Type: f.kind,
			FileInfo: &files.ContentFileInfo{Owner: "root", Group: "root", Mode: f.mode, MTime: r.time},
		})
	}
	return contents, nil
}

func compressed(content []byte) ([]byte, error) {
	var b bytes.Buffer
	z, err := gzip.NewWriterLevel(&b, gzip.BestCompression)
	if err != nil {
		return nil, err
	}
	if _, err := z.Write(content); err != nil {
		return nil, err
	}
	if err := z.Close(); err != nil {
		return nil, err
	}
	return b.Bytes(), nil
}

// commandUnit returns a systemd unit that runs a subcommand of pebbledash, adjusted to the package's install path.
func (r *release) commandUnit(file string) ([]byte, error) {
	unit, err := os.ReadFile(filepath.Join(r.root, file))
	return bytes.Replace(unit, []byte("ExecStart=pebbledash "), []byte("ExecStart=/usr/bin/pebbledash "), 1), err
}

// units returns the package's systemd units for members: the template pebbledash@.service, and a plain unit for a
// single member.
func (r *release) units() (template, unit []byte, err error) {
	template, err = os.ReadFile(filepath.Join(r.root, "manifests/systemd/pebbledash@.service"))
	if err != nil {
		return nil, nil, err
	}
	// replace is like bytes.Replace, but sets err unless oldText occurs exactly once.
	replace := func(in []byte, oldText, by string) []byte {
		if n := bytes.Count(in, []byte(oldText)); n != 1 && err == nil {
			err = fmt.Errorf("pebbledash@.service contains %q %d times, expected once", oldText, n)
		}
		return bytes.Replace(in, []byte(oldText), []byte(by), 1)
	}
	// The package installs the program in /usr/bin.
	template = replace(template, "ExecStart=/usr/local/bin/", "ExecStart=/usr/bin/")
	template = replace(template, "Documentation=", "Documentation=man:pebbledash(1) ")
	unit = replace(template, "pebbledash@m1 is member m1, as /etc/pebbledash/m1.env describes it.", "The member that /etc/pebbledash/pebbledash.env describes.")
	unit = replace(unit, "Pebbledash, member %i", summary)
	unit = replace(unit, "/etc/pebbledash/%i.env", "/etc/pebbledash/pebbledash.env")
	// A restore that runs as root leaves pebbledash/data owned by root. Naming that directory in StateDirectory makes
	// systemd give it back to the service's user.
	unit = replace(unit, "StateDirectory=pebbledash/%i", "StateDirectory=pebbledash pebbledash/data")
	if bytes.Contains(unit, []byte("%i")) && err == nil {
		err = errors.New("cannot convert pebbledash@.service to a plain unit: an unexpected %i remains")
	}
	return template, unit, err
}
