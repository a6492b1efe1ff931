package mishaps

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/loopdisk"
)

// disksEnvVar is set inside the tests' own mount namespace. It holds the default type of the disks: "ext4" or "tmpfs".
const disksEnvVar = "PEBBLEDASH_MISHAPS_DISKS"

// TestMain enters a mount namespace if it can, so that no mount outlasts the process.
func TestMain(m *testing.M) {
	if os.Getenv(disksEnvVar) == "" {
		if err := execInMountNamespace(); err != nil {
			fmt.Fprintln(os.Stderr, "cannot enter a mount namespace:", err)
		}
	}
	os.Exit(m.Run())
}

// execInMountNamespace returns only if it fails.
func execInMountNamespace() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	flags := []string{"--mount"}
	disks := "tmpfs"
	if os.Geteuid() != 0 {
		flags = append(flags, "--map-root-user")
	} else if exec.Command("losetup", "--find").Run() == nil {
		disks = "ext4"
	}
	probe := exec.Command("unshare", slices.Concat(flags, []string{"mount", "-t", "tmpfs", "none", os.TempDir()})...)
	if out, err := probe.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return syscall.Exec(probe.Path, slices.Concat([]string{"unshare"}, flags, []string{self}, os.Args[1:]), append(os.Environ(), disksEnvVar+"="+disks))
}

func hasRealDisks() bool { return os.Getenv(disksEnvVar) == "ext4" }

func hasProgram(name string) bool {
	_, err := exec.LookPath(name)
	return err == nil
}

// newDisk mounts an empty file system, and returns its path. ext4 stands in for one that this machine cannot make.
func (f *fleet) newDisk() string {
	const bytes = 512 << 20
	path := filepath.Join(f.dir, f.unique("disk"))
	image := path + ".img"
	format := func(program string) {
		require.NoError(f.t, os.Mkdir(path, 0o700))
		f.run("truncate", "--size", fmt.Sprint(bytes), image)
		f.run(program, image)
	}
	switch kind := f.fileSystem; {
	case !hasRealDisks():
		require.NoError(f.t, os.Mkdir(path, 0o700))
		require.NoError(f.t, syscall.Mount("none", path, "tmpfs", 0, "size=256m"))
	case kind == "xfs" && hasProgram("mkfs.xfs"):
		format("mkfs.xfs")
		f.run("mount", "-o", "loop", image, path)
	case kind == "btrfs" && hasProgram("mkfs.btrfs"):
		format("mkfs.btrfs")
		f.run("mount", "-o", "loop", image, path)
		f.run("btrfs", "subvolume", "create", path+"/@data")
		f.run("mount", "--bind", path+"/@data", path)
		f.t.Cleanup(func() { require.NoError(f.t, syscall.Unmount(path, syscall.MNT_DETACH)) })
	case kind == "exfat" && hasProgram("mkfs.exfat") && hasProgram("mount.exfat-fuse"):
		format("mkfs.exfat")
		// The device is detached once it is no longer in use.
		f.run("sh", "-ec", `loop=$(losetup --find --show "$1"); mount.exfat-fuse "$loop" "$2"; losetup --detach "$loop"`, "sh", image, path)
	default:
		_, err := loopdisk.Mount(path, bytes)
		require.NoError(f.t, err)
	}
	f.t.Cleanup(func() { require.NoError(f.t, syscall.Unmount(path, syscall.MNT_DETACH)) })
	return path
}

// newFolder makes an empty folder with a new name, as a local provisioner does.
func (s *site) newFolder(parent string) string {
	path := filepath.Join(parent, s.unique("folder"))
	require.NoError(s.t, os.Mkdir(path, 0o700))
	return path
}

// fill leaves no free block on a disk. It returns the file that takes the space.
func (s *site) fill(disk string) string {
	file, err := os.Create(filepath.Join(disk, s.unique("ballast")))
	require.NoError(s.t, err)
	defer func() { require.NoError(s.t, file.Close()) }()
	for size, more := int64(0), int64(64<<20); more >= 1<<10; {
		if err := syscall.Fallocate(int(file.Fd()), 0, size, more); errors.Is(err, syscall.ENOSPC) {
			more /= 2
		} else if !errors.Is(err, syscall.EINTR) {
			require.NoError(s.t, err)
			size += more
		}
	}
	return file.Name()
}

// These stand for a path of the host in [volume.source].
const (
	// noMount leaves the mount point a plain folder of the container's root.
	noMount = "nothing"
	// memoryMount is a new tmpfs for each container.
	memoryMount = "memory"
	// overlayMount is a new overlay for each container, and folderMount a new folder of the host's disk. Both are only for the root.
	overlayMount = "overlay"
	folderMount  = "folder"
)

// A volume is a whole disk or a folder of one, and its place in the containers of a host.
type volume struct {
	// disk is the host's path of the file system.
	disk string
	// path is the host's path of the volume. It equals disk, or is a folder in it.
	path string
	// folder is the first part of the paths in the container.
	folder string
	// mountPoint is relative to the container's root.
	mountPoint string
	// source is mounted in the next container. It equals path unless the volume is missing.
	source string
	// mounted is the source of the last container.
	mounted string
}

func (v *volume) isWhole() bool { return v.path == v.disk }

// provision gives v new, empty storage.
func (f *fleet) provision(v *volume, isWhole bool) {
	if isWhole || v.isWhole() || v.disk == "" {
		v.disk = f.newDisk()
	}
	v.path = v.disk
	if !isWhole {
		v.path = f.newFolder(v.disk)
	}
	v.source = v.path
}

// rootSource returns the source of a new container's root.
func (f *fleet) rootSource() string {
	switch {
	case f.root == folderMount:
		return f.newFolder(f.dir)
	case f.root == overlayMount && hasRealDisks():
		// The temporary directory may be an overlay itself, which cannot hold another.
		if f.layers == "" {
			f.layers = f.newFolder(f.dir)
			require.NoError(f.t, syscall.Mount("none", f.layers, "tmpfs", 0, ""))
			f.t.Cleanup(func() { require.NoError(f.t, syscall.Unmount(f.layers, syscall.MNT_DETACH)) })
		}
		return fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s", f.newFolder(f.layers), f.newFolder(f.layers), f.newFolder(f.layers))
	}
	return memoryMount
}

// containerScript takes the root, its source, pairs of a mount point and a source, "--", and a command.
const containerScript = `
attach() {
	mkdir -p "$1"
	case $2 in
	` + noMount + `) ;;
	` + memoryMount + `) mount -n -t tmpfs none "$1" ;;
	lowerdir=*) mount -n -t overlay -o "$2" none "$1" ;;
	*) mount -n --bind "$2" "$1" ;;
	esac
}
while [ "$1" != -- ]; do attach "$1" "$2"; shift 2; done
shift
exec "$@"`

// containerLauncher returns the words that run a command in a new container. That sees no later mount of the host.
func containerLauncher(root, rootSource string, volumes []*volume) []string {
	words := []string{"unshare", "--mount", "sh", "-ec", containerScript, "container", root, rootSource}
	for _, v := range volumes {
		words = append(words, filepath.Join(root, v.mountPoint), v.source)
	}
	return append(words, "--")
}
