package connect

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/preflight"
	"github.com/pebbledash/pebbledash/storage/member"
)

// A Kind is a kind of server. A command prefers the lower value.
type Kind int

// The kinds of servers.
const (
	// KindUnknown stands for a folder that cannot be listed, which may describe any server.
	KindUnknown Kind = iota
	KindMember
	KindMirror
	// KindEtcd is a program with the name etcd, whose data directory holds no files of Pebbledash.
	KindEtcd
)

// A standing tells how sure it is that a described server is the machine's own. A command prefers the higher value.
type standing int

const (
	// unused is the standing of a file that every package installs, and of a mirror's earlier copy.
	unused standing = iota
	described
	hasData
	// inUse is the standing of a server that runs, or that systemd or the kubelet would start.
	inUse
)

// A Member is a member, a mirror or an etcd on this machine. It need not run.
type Member struct {
	Kind Kind
	// Origin names the file or the process that describes the member.
	Origin string
	// Manifest has the arguments, without the command "mirror", and the variables.
	Manifest preflight.Manifest
	// Options has the member's settings with their defaults, and with the paths that the command sees. They are not validated.
	Options *options.Options
	// Flags has the same settings by name. Its method Changed reports whether the operator has set one.
	Flags *pflag.FlagSet
	// IsEarlier is set for a copy that a mirror has set aside.
	IsEarlier bool
	// IsPromoted is set for a mirror whose data directory records its promotion.
	IsPromoted bool
	// IsStopped is set if the member is known not to run.
	IsStopped bool
	// DropIn is a file of systemd that may override the settings, or "". Its content is not in Options.
	DropIn string

	// workDir is the member's working directory. If it is empty, that is "/".
	workDir  string
	standing standing
	// err says why the settings are unknown.
	err error
}

// A Parser sets a member's Options, Flags, IsEarlier and IsPromoted from its Kind and its Manifest.
type Parser func(*Member) error

// String names the member and its origin.
func (m *Member) String() string {
	text := "member " + m.Options.Member.Name
	switch m.Kind {
	case KindMirror:
		text = "the mirror"
	case KindEtcd:
		text = "etcd's " + text
	default:
	}
	if m.IsStopped {
		return fmt.Sprintf("%s (%s, not running)", text, m.Origin)
	}
	return fmt.Sprintf("%s (%s)", text, m.Origin)
}

// Abs resolves a path against the member's working directory.
func (m *Member) Abs(path string) string {
	if filepath.IsAbs(path) {
		return filepath.Clean(path)
	}
	return filepath.Join(cmp.Or(m.workDir, "/"), path)
}

// LocatePaths changes all paths in Flags to those that the command sees. A path on a volume that only the pod has becomes "".
func (m *Member) LocatePaths() {
	m.Flags.VisitAll(func(f *pflag.Flag) {
		isPath := strings.HasSuffix(f.Name, "-file") || strings.HasSuffix(f.Name, "-dir") ||
			f.Name == "from-cacert" || f.Name == "from-cert" || f.Name == "from-key"
		if isPath && f.Value.Type() == "string" && f.Value.String() != "" {
			_ = f.Value.Set(m.Manifest.HostPath(m.Abs(f.Value.String()))) // Any string is valid.
		}
	})
}

// flag returns the value of a flag, or "" if this kind of server lacks it.
func (m *Member) flag(name string) string {
	if m.Flags == nil || m.Flags.Lookup(name) == nil {
		return ""
	}
	return m.Flags.Lookup(name).Value.String()
}

// setCommand sets Kind and Manifest. It returns false if the arguments run a command, and no server.
func (m *Member) setCommand(program string, manifest preflight.Manifest) bool {
	m.Kind = KindMember
	if program == etcdProgram {
		m.Kind = KindEtcd
	}
	if len(manifest.Args) > 0 && manifest.Args[0] == "mirror" {
		m.Kind = KindMirror
		manifest.Args = manifest.Args[1:]
	}
	m.Manifest = manifest
	return len(manifest.Args) == 0 || strings.HasPrefix(manifest.Args[0], "-")
}

// load parses the settings, and looks at the data directory.
func (m *Member) load(parse Parser) {
	m.err = parse(m)
	dataDir := m.flag("data-dir")
	if !filepath.IsAbs(dataDir) {
		return
	}
	isLocked, err := hasLockHolder(dataDir)
	if m.Kind == KindEtcd && err == nil && !member.HoldsEtcd(dataDir) {
		m.Kind = KindMember
	}
	switch {
	case m.IsEarlier:
		m.standing = unused
	case isLocked:
		m.standing = inUse
	case err == nil:
		m.standing = max(m.standing, hasData)
	}
	// etcd has no such lock. The description of an unused server might have the wrong directory.
	m.IsStopped = m.Kind != KindEtcd && m.standing != unused && !isLocked && (err == nil || errors.Is(err, fs.ErrNotExist))
}

// lockName is the file that a member locks while it runs.
const lockName = "LOCK"

// hasLockHolder reports whether a member runs in a data directory. It takes no lock, which could fail that member's start.
func hasLockHolder(dataDir string) (bool, error) {
	f, err := os.OpenFile(filepath.Join(member.FilesDir(dataDir), lockName), os.O_RDONLY|unix.O_NONBLOCK|unix.O_NOFOLLOW, 0)
	if err != nil {
		return false, err
	}
	defer func() { _ = f.Close() }()
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	err = unix.FcntlFlock(f.Fd(), unix.F_GETLK, &lock)
	return err == nil && lock.Type != unix.F_UNLCK, err
}
