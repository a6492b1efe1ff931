package connect

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/preflight"
)

// findProcesses returns the servers that run beside the command, and have their files where an installation puts them.
// Others, such as those of a test, are not the machine's member. Without /proc it finds none.
func findProcesses(parse Parser) (found []*Member) {
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		if pid, err := strconv.Atoi(entry.Name()); err != nil || pid == os.Getpid() {
			continue
		}
		m := readProcess(entry.Name())
		if m == nil {
			continue
		}
		m.load(parse)
		m.IsStopped = false
		if installedDir.MatchString(m.flag("data-dir")) || strings.HasPrefix(m.flag("cert-file"), "/etc/") {
			found = append(found, m)
		}
	}
	return found
}

var installedDir = regexp.MustCompile(`^/var/lib/(etcd|pebbledash)`)

// readProcess returns the server that a process runs. It returns nil for other processes, and for one that has ended.
func readProcess(pid string) *Member {
	// All reads below concern one process, even if its ID is given again.
	dir, err := os.OpenRoot("/proc/" + pid)
	if err != nil {
		return nil
	}
	defer func() { _ = dir.Close() }()
	program := trustedProgram(dir)
	if program == "" {
		return nil
	}
	args, argsErr := dir.ReadFile("cmdline")
	environ, environErr := dir.ReadFile("environ")
	workDir, err := dir.Readlink("cwd")
	// Check again, because the process may have started another program meanwhile.
	if argsErr != nil || environErr != nil || err != nil || len(args) == 0 || trustedProgram(dir) != program {
		return nil
	}
	split := func(list []byte) []string { return strings.Split(strings.TrimSuffix(string(list), "\x00"), "\x00") }
	m := &Member{Origin: "process " + pid, workDir: workDir, standing: inUse}
	manifest := preflight.Manifest{
		Args:    split(args)[1:],
		Environ: slices.DeleteFunc(split(environ), func(e string) bool { return !preflight.IsSetting(e) }),
	}
	if !m.setCommand(program, manifest) {
		return nil
	}
	return m
}

var userIDs = regexp.MustCompile(`(?m)^Uid:(.*)$`)

// trustedProgram returns etcdProgram or ownProgram if a process runs one of them as a trusted user, and sees the command's
// files and network. Otherwise it returns "". It goes by the program's file, because any user can choose a process's name.
func trustedProgram(process *os.Root) string {
	path, _ := process.Readlink("exe") // The path is empty for a process that the user must not see.
	// A package's upgrade deletes the file of a running program.
	program := filepath.Base(strings.TrimSuffix(path, " (deleted)"))
	if own, err := os.Executable(); err == nil && path == own && program != etcdProgram {
		program = ownProgram
	}
	if program != etcdProgram && program != ownProgram {
		return ""
	}
	for _, name := range []string{"ns/mnt", "ns/net"} {
		theirs, err := process.Readlink(name)
		if ours, _ := os.Readlink("/proc/self/" + name); err != nil || theirs != ours {
			return ""
		}
	}
	status, _ := process.ReadFile("status")
	ids := userIDs.FindSubmatch(status)
	if ids == nil {
		return ""
	}
	for id := range strings.FieldsSeq(string(ids[1])) {
		if id != "0" && id != strconv.Itoa(os.Geteuid()) {
			return ""
		}
	}
	return program
}
