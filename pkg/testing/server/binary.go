package server

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// The environment variables that select the program under test.
const (
	// BinaryVariable is the environment variable that holds the path of the pebbledash executable.
	BinaryVariable = "PEBBLEDASH_BINARY"
	// TargetVariable is the environment variable that selects "pebbledash" (the default) or "etcd".
	TargetVariable = "PEBBLEDASH_CONFORMANCE_TARGET"
)

// Target identifies the program under test: Pebbledash or etcd.
type Target string

// The programs that can be tested.
const (
	Pebbledash Target = "pebbledash"
	Etcd       Target = "etcd"
)

const modulePath = "github.com/pebbledash/pebbledash"

// Binary is a program that can be run as a member.
type Binary struct {
	Path   string
	Target Target

	buildDir string // temporary build directory; empty for a prebuilt program
}

// Close deletes the executable if it is a temporary build that was made for this Binary.
func (b *Binary) Close() error {
	if b.buildDir == "" {
		return nil
	}
	return os.RemoveAll(b.buildDir)
}

// Resolve finds the program under test. The caller must close the Binary. Resolve tries these programs in order:
//  1. etcd from benchmarks/peers/build.sh, if PEBBLEDASH_CONFORMANCE_TARGET=etcd
//  2. the path in PEBBLEDASH_BINARY
//  3. this module's bin/pebbledash
//  4. a fresh build of cmd/pebbledash
func Resolve(ctx context.Context) (*Binary, error) {
	switch target := Target(os.Getenv(TargetVariable)); target {
	case Etcd:
		return ResolvePeer(ctx, "etcd")
	case "", Pebbledash:
	default:
		return nil, fmt.Errorf("server: invalid environment variable %s: got %q, want %q or %q",
			TargetVariable, target, Pebbledash, Etcd)
	}
	if path := os.Getenv(BinaryVariable); path != "" {
		// Require an absolute path, because "go test" runs each package's tests in that package's directory.
		if !filepath.IsAbs(path) {
			return nil, fmt.Errorf("server: %s=%s is not an absolute path", BinaryVariable, path)
		}
		return &Binary{Path: path, Target: Pebbledash}, nil
	}
	root, err := moduleRoot()
	if err != nil {
		return nil, err
	}
	path := filepath.Join(root, "bin", "pebbledash")
	if _, err := os.Stat(path); err == nil {
		return &Binary{Path: path, Target: Pebbledash}, nil
	}
	return build(ctx, root)
}

// ResolvePeer returns a program that benchmarks/peers/build.sh builds, such as etcd, etcdctl or etcdutl.
func ResolvePeer(ctx context.Context, name string) (*Binary, error) {
	root, err := moduleRoot()
	if err != nil {
		return nil, err
	}
	script := filepath.Join(root, "benchmarks", "peers", "build.sh")
	out, err := output(exec.CommandContext(ctx, script, name))
	if err != nil {
		return nil, err
	}
	return &Binary{Path: strings.TrimSpace(string(out)), Target: Etcd}, nil
}

func build(ctx context.Context, root string) (*Binary, error) {
	dir, err := os.MkdirTemp("", "pebbledash-build-")
	if err != nil {
		return nil, err
	}
	path := filepath.Join(dir, "pebbledash")
	cmd := exec.CommandContext(ctx, "go", "build", "-o", path, "./cmd/pebbledash")
	cmd.Dir = root
	if _, err := output(cmd); err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	return &Binary{Path: path, Target: Pebbledash, buildDir: dir}, nil
}

// output runs cmd and returns its stdout. On failure, the error includes the command's stderr.
func output(cmd *exec.Cmd) ([]byte, error) {
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("server: command %s failed: %w\n%s", strings.Join(cmd.Args, " "), err, stderr.Bytes())
	}
	return out, nil
}

// moduleRoot finds this module's go.mod in the working directory or above, and returns its folder.
func moduleRoot() (string, error) {
	wd, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for dir := wd; ; dir = filepath.Dir(dir) {
		mod, err := os.ReadFile(filepath.Join(dir, "go.mod"))
		if err == nil && bytes.HasPrefix(mod, []byte("module "+modulePath+"\n")) {
			return dir, nil
		}
		if dir == filepath.Dir(dir) {
			return "", fmt.Errorf("server: %s is not inside module %s", wd, modulePath)
		}
	}
}
