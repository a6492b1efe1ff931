package main

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"
)

// release describes the inputs and outputs of a build.
type release struct {
	root string // the checkout
	out  string // the output directory
	work string // a temporary directory
	// version is a semantic version, such as v1.2.3.
	version string
	// ldflags are the linker flags that set the program's version.
	ldflags string
	// time is the modification time of all packaged files. It comes from [commitTime].
	time  time.Time
	archs []string
}

// program describes the binary for one architecture, together with its documentation.
type program struct {
	arch string
	// binary is the path of the executable, and libc is the version of its C library.
	binary, libc string
	// etcdctl and etcdutl are the paths of etcd's tools. The images and the packages include both.
	etcdctl, etcdutl string
	// licenses holds the licences and notices of all programs and their libraries.
	licenses []byte
	// manual is the man page. The completions map holds a completion script for each shell.
	manual      []byte
	completions map[string][]byte
}

func (r *release) make() error {
	if err := r.check(); err != nil {
		return err
	}
	var err error
	if r.time, err = commitTime(r.root); err != nil {
		return err
	}
	if r.work, err = os.MkdirTemp("", "pebbledash-dist-"); err != nil {
		return err
	}
	defer os.RemoveAll(r.work)
	if err := os.Mkdir(r.out, 0o755); err != nil {
		return err
	}
	// Build for this machine's architecture first. That binary can run here, so it generates the manual for all
	// architectures.
	others := slices.DeleteFunc(slices.Clone(r.archs), func(arch string) bool { return arch == runtime.GOARCH })
	p := &program{}
	for _, arch := range append([]string{runtime.GOARCH}, others...) {
		p.arch = arch
		for _, step := range []func(*program) error{r.build, r.buildEtcdTools, r.gatherLicenses, r.generateDocs, r.writeArchive, r.writePackages, r.writeImages, r.writeSBOM} {
			if err := step(p); err != nil {
				return fmt.Errorf("%s: %w", arch, err)
			}
		}
	}
	return r.writeChecksums()
}

// check validates the configuration before anything is built.
func (r *release) check() error {
	if _, _, err := splitVersion(r.version); err != nil {
		return err
	}
	if !slices.Contains(r.archs, runtime.GOARCH) {
		return fmt.Errorf("-archs must include this machine's architecture (%s): "+
			"generating the man page needs a binary that runs here", runtime.GOARCH)
	}
	for _, arch := range r.archs {
		c, known := compilers[arch]
		if !known {
			return fmt.Errorf("architecture %q is not supported: use amd64 or arm64", arch)
		}
		if arch == runtime.GOARCH {
			continue
		}
		if _, err := exec.LookPath(c.command); err != nil {
			return fmt.Errorf("building for %s requires %s: run \"apt install %s\", or build only for this machine "+
				"with \"make dist ARCHS=%s\"", arch, c.command, c.packages, runtime.GOARCH)
		}
	}
	return nil
}

// commitTime returns SOURCE_DATE_EPOCH if it is set, and otherwise the time of the last commit.
func commitTime(root string) (time.Time, error) {
	text := os.Getenv("SOURCE_DATE_EPOCH")
	if text == "" {
		out, err := exec.Command("git", "-C", root, "log", "-1", "--format=%ct").Output()
		if err != nil {
			return time.Time{}, fmt.Errorf("cannot get the time of the commit from git; set SOURCE_DATE_EPOCH: %w", err)
		}
		text = strings.TrimSpace(string(out))
	}
	var seconds int64
	_, err := fmt.Sscan(text, &seconds)
	return time.Unix(seconds, 0).UTC(), err
}

// compiler is a cross compiler.
type compiler struct {
	command string
	// packages is a list of the Debian packages that provide the compiler.
	packages string
}

var compilers = map[string]compiler{
	"amd64": {"x86_64-linux-gnu-gcc", "gcc-x86-64-linux-gnu libc6-dev-amd64-cross"},
	"arm64": {"aarch64-linux-gnu-gcc", "gcc-aarch64-linux-gnu libc6-dev-arm64-cross"},
}

// build compiles the program, statically linked and without symbols. All other settings match "make build", so both
// builds share a build cache.
func (r *release) build(p *program) error {
	p.binary = filepath.Join(r.work, "pebbledash-"+p.arch)
	cmd := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-pgo=cmd/pebbledash/cpu.pgo", "-tags=static",
		"-ldflags="+r.ldflags+" -s -w -linkmode=external -extldflags=-static", "-o", p.binary, "./cmd/pebbledash")
	cmd.Dir = r.root
	// Enable cgo, so that Pebble keeps memtables and blocks outside Go's heap.
	cmd.Env = append(os.Environ(), "CGO_ENABLED=1", "GOOS=linux", "GOARCH="+p.arch)
	cc := cmp.Or(os.Getenv("CC"), "gcc")
	if p.arch != runtime.GOARCH {
		cc = compilers[p.arch].command
		cmd.Env = append(cmd.Env, "CC="+cc)
	}
	var err error
	if p.libc, err = libc(cc); err != nil {
		return err
	}
	log.Printf("%s: compiling", p.arch)
	// Show the output only on failure. The linker always warns about libc's host and user lookups, which the program
	// does not use (see cmd/pebbledash/static.go).
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("go build: %w\n%s", err, out)
	}
	return nil
}

// buildEtcdTools compiles etcd's tools, at the version in etcdctl/go.mod.
func (r *release) buildEtcdTools(p *program) error {
	for name, path := range map[string]*string{"etcdctl": &p.etcdctl, "etcdutl": &p.etcdutl} {
		*path = filepath.Join(r.work, name+"-"+p.arch)
		cmd := exec.Command("go", "build", "-trimpath", "-ldflags=-s -w", "-o", *path, "go.etcd.io/etcd/"+name+"/v3")
		cmd.Dir = filepath.Join(r.root, "manifests/packages/etcdctl")
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOARCH="+p.arch)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("go build of %s: %w\n%s", name, err, out)
		}
	}
	return nil
}

func (r *release) gatherLicenses(p *program) (err error) {
	cmd := exec.Command(filepath.Join(r.root, "manifests/packages/licenses.sh"))
	cmd.Env = append(os.Environ(), "GOOS=linux", "GOARCH="+p.arch)
	cmd.Stderr = os.Stderr
	if p.licenses, err = cmd.Output(); err != nil {
		return fmt.Errorf("cannot gather the licences: %w", err)
	}
	return nil
}

// libc returns the version of the C library that the given compiler uses. The version comes from <features.h>.
func libc(compiler string) (string, error) {
	cmd := exec.Command(compiler, "-E", "-P", "-")
	cmd.Stdin = strings.NewReader("#include <features.h>\n__GLIBC__ __GLIBC_MINOR__\n")
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("cannot get the version of the C library from %s: %w", compiler, err)
	}
	return strings.Join(strings.Fields(string(out)), "."), nil
}

// generateDocs runs the binary of p to generate its man page and its shell completions.
func (r *release) generateDocs(p *program) error {
	if p.manual != nil {
		return nil
	}
	var err error
	if p.manual, err = exec.Command(p.binary, "man").Output(); err != nil {
		return fmt.Errorf("cannot generate the man page with \"pebbledash man\": %w", err)
	}
	p.completions = map[string][]byte{}
	for _, shell := range []string{"bash", "fish", "zsh"} {
		if p.completions[shell], err = exec.Command(p.binary, "completion", shell).Output(); err != nil {
			return fmt.Errorf("cannot generate the %s completion script: %w", shell, err)
		}
	}
	return nil
}

// writeChecksums writes SHA256SUMS, for "sha256sum --check".
func (r *release) writeChecksums() error {
	entries, err := os.ReadDir(r.out)
	if err != nil {
		return err
	}
	var sums strings.Builder
	for _, e := range entries {
		sum, err := checksum(filepath.Join(r.out, e.Name()))
		if err != nil {
			return err
		}
		fmt.Fprintf(&sums, "%x  %s\n", sum, e.Name())
	}
	return os.WriteFile(filepath.Join(r.out, "SHA256SUMS"), []byte(sums.String()), 0o644)
}

func checksum(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	h := sha256.New()
	_, err = io.Copy(h, f)
	return h.Sum(nil), err
}
