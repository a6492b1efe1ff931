package connect

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/preflight"
)

const (
	// KubeadmDir holds kubeadm's files on a control-plane node.
	KubeadmDir = "/etc/kubernetes"
	// AdminKubeconfig is the kubeconfig file of the cluster's administrator on such a node.
	AdminKubeconfig = KubeadmDir + "/admin.conf"

	// envDir holds the variables of the units of systemd.
	envDir  = "/etc/pebbledash"
	unitDir = "/etc/systemd/system"
	// documentedMirrorDir is the --data-dir of the unit, the static pod and the manual.
	documentedMirrorDir = "/var/lib/pebbledash-mirror"
	// defaultOrigin is the origin of a mirror of which only that directory was found.
	defaultOrigin = "default flags"

	etcdProgram = "etcd"
	ownProgram  = "pebbledash"
)

// findAll returns the servers on this machine, the most likely one first.
func findAll(parse Parser) (all []*Member) {
	// The manual stops a static pod by moving it to the folder "stopped".
	for _, found := range [][]*Member{
		findProcesses(parse), findPods(parse, "manifests", inUse), findUnits(parse), findPods(parse, "stopped", described), defaultMirror(parse),
	} {
		// For one data directory, a later source only repeats an earlier one, or is out of date.
		all = append(all, slices.DeleteFunc(found, func(m *Member) bool {
			dir := m.flag("data-dir")
			return dir != "" && slices.ContainsFunc(all, func(other *Member) bool { return other.flag("data-dir") == dir })
		})...)
	}
	slices.SortStableFunc(all, compareMembers)
	return all
}

func compareMembers(a, b *Member) int {
	if a.standing != b.standing {
		return int(b.standing - a.standing)
	}
	return int(a.Kind - b.Kind)
}

// findFiles calls read for the files of a folder whose names match. The function returns false for a file without a server.
func findFiles(dir string, names *regexp.Regexp, standing standing, read func(*Member) bool) (found []*Member) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return []*Member{{Origin: dir, standing: standing, err: err}}
	}
	for _, entry := range entries {
		m := &Member{Kind: KindMember, Origin: filepath.Join(dir, entry.Name()), standing: standing}
		if strings.Contains(entry.Name(), "mirror") {
			m.Kind = KindMirror
		}
		if names.MatchString(entry.Name()) && read(m) {
			found = append(found, m)
		}
	}
	return found
}

var podNames = regexp.MustCompile(`^(etcd|pebbledash|mirror).*\.ya?ml$`)

// findPods returns the static pods in a folder of kubeadm.
func findPods(parse Parser, folder string, standing standing) []*Member {
	return findFiles(filepath.Join(KubeadmDir, folder), podNames, standing, func(m *Member) bool {
		var content []byte
		if content, m.err = ReadTrusted(m.Origin); m.err != nil {
			return true
		}
		for _, program := range []string{ownProgram, etcdProgram} {
			var manifest preflight.Manifest
			if manifest, m.err = preflight.ParseManifestOf(program, m.Origin, content); m.err != nil {
				if errors.Is(m.err, preflight.ErrNoContainer) {
					continue
				}
				return true
			}
			isServer := m.setCommand(program, manifest)
			if isServer {
				m.load(parse)
			}
			return isServer
		}
		return filepath.Base(m.Origin) == "etcd.yaml" // Other pods may have similar names.
	})
}

var envNames = regexp.MustCompile(`^[^.].*\.env$`)

// packagedUnit returns the unit of a file that every package installs, or "".
func packagedUnit(path string) string {
	return map[string]string{envDir + "/pebbledash.env": "pebbledash", envDir + "/mirror.env": "pebbledash-mirror"}[path]
}

// findUnits returns the servers that the files of variables for systemd describe.
func findUnits(parse Parser) []*Member {
	return findFiles(envDir, envNames, inUse, func(m *Member) bool {
		instance := strings.TrimSuffix(filepath.Base(m.Origin), ".env")
		if instance == "backup" {
			return false
		}
		unit := packagedUnit(m.Origin)
		standing := unused
		if unit == "" {
			unit = "pebbledash@" + instance
			standing = described
			m.Kind = KindMember
		}
		var content []byte
		if content, m.err = ReadTrusted(m.Origin); m.err != nil {
			return true
		}
		if m.Manifest.Environ = parseEnvFile(string(content)); len(m.Manifest.Environ) == 0 {
			return false
		}
		if links, _ := filepath.Glob(unitDir + "/*.wants/" + unit + ".service"); len(links) == 0 {
			m.standing = standing
		}
		m.DropIn = findDropIn(unit)
		m.load(parse)
		return true
	})
}

// assignment matches a variable in an EnvironmentFile of systemd. Quotation marks and backslashes continue a line.
var assignment = regexp.MustCompile(`(?m)^[ \t]*(\w+)[ \t]*=[ \t]*("(?:[^"\\]|\\(?s:.))*"|'[^']*'|(?:\\(?s:.)|[^\\\n])*)`)

// parseEnvFile returns the variables of a server. As in systemd, the last assignment counts.
func parseEnvFile(content string) (environ []string) {
	for _, match := range assignment.FindAllStringSubmatch(strings.ReplaceAll(content, "\r\n", "\n"), -1) {
		prefix := match[1] + "="
		if preflight.IsSetting(prefix) {
			environ = slices.DeleteFunc(environ, func(e string) bool { return strings.HasPrefix(e, prefix) })
			environ = append(environ, prefix+strings.ReplaceAll(match[2], "\\\n", ""))
		}
	}
	return environ
}

var overridesSettings = regexp.MustCompile(`(?m)^\s*(ExecStart=|EnvironmentFile=|Environment=.*(ETCD_|PEBBLEDASH_MIRROR_))`)

// findDropIn returns a drop-in that may change a unit's flags or variables, or "".
func findDropIn(unit string) string {
	template, _, _ := strings.Cut(unit, "@")
	if template != unit {
		template += "@"
	}
	for _, name := range []string{unit, template} {
		paths, _ := filepath.Glob(unitDir + "/" + name + ".service.d/*.conf") // A name that is no pattern has no drop-ins.
		for _, path := range paths {
			if content, err := os.ReadFile(path); err != nil || overridesSettings.Match(content) {
				return path
			}
		}
	}
	return ""
}

// defaultMirror returns a mirror with the manual's flags, for one whose process and files the command cannot see.
func defaultMirror(parse Parser) []*Member {
	m := &Member{Kind: KindMirror, Origin: defaultOrigin}
	m.Manifest.Args = []string{"--data-dir=" + documentedMirrorDir}
	m.load(parse)
	if m.err != nil {
		return nil
	}
	return []*Member{m}
}
