package preflight

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/pebbledash/pebbledash/pkg/jsonyaml"
)

// A Manifest says how etcd is started.
type Manifest struct {
	Args, Environ []string
	// mounts maps directories of the container to those of the host. The value is "" for other volumes.
	mounts map[string]string
	// emptyDirs holds the directories of the container that are emptyDir volumes.
	emptyDirs []string
}

// ErrNoContainer means that a pod does not run the wanted program.
var ErrNoContainer = errors.New("no container of the pod has the command")

// IsSetting reports whether a variable may be meant for a member or a mirror.
func IsSetting(name string) bool {
	return strings.HasPrefix(name, "ETCD_") || strings.HasPrefix(name, "PEBBLEDASH_MIRROR_")
}

// ParseManifest reads a pod, or etcd's configuration file, from the content of the file at path.
func ParseManifest(path string, content []byte) (Manifest, error) {
	return ParseManifestOf("etcd", path, content)
}

// ParseManifestOf is like ParseManifest, for the container that runs the given program.
func ParseManifestOf(program, path string, content []byte) (Manifest, error) {
	var pod corev1.Pod
	switch err := yaml.Unmarshal(jsonyaml.Normalize(content), &pod); {
	case err != nil:
		return Manifest{}, fmt.Errorf("the file is neither a pod nor etcd's configuration file: %w", err)
	case strings.TrimSpace(string(content)) == "":
		return Manifest{}, errors.New("the file is empty")
	case pod.Kind == "":
		return Manifest{Args: []string{"--config-file=" + path}}, nil
	case pod.Kind != "Pod":
		return Manifest{}, fmt.Errorf("the file holds a %s, and not a pod", pod.Kind)
	}
	for _, c := range pod.Spec.Containers {
		args := slices.Concat(c.Command, c.Args)
		if len(args) > 0 && filepath.Base(args[0]) == program {
			return fromContainer(c, args[1:], pod.Spec.Volumes)
		}
	}
	return Manifest{}, fmt.Errorf("%w %s; note that Pebbledash's image has no shell", ErrNoContainer, program)
}

func fromContainer(c corev1.Container, args []string, volumes []corev1.Volume) (Manifest, error) {
	m := Manifest{mounts: map[string]string{}}
	var variables []string
	for _, e := range c.Env {
		if e.ValueFrom != nil {
			e.Value = "$(" + e.Name + ")"
		}
		value := strings.NewReplacer(variables...).Replace(e.Value)
		variables = append(variables, "$("+e.Name+")", value)
		if IsSetting(e.Name) {
			m.Environ = append(m.Environ, e.Name+"="+value)
		}
	}
	for _, arg := range args {
		m.Args = append(m.Args, strings.NewReplacer(variables...).Replace(arg))
	}
	if len(c.EnvFrom) > 0 || strings.Contains(strings.Join(slices.Concat(m.Args, m.Environ), " "), "$(") {
		return m, errors.New("the pod takes settings from variables that only the kubelet knows")
	}
	for _, mount := range c.VolumeMounts {
		at := filepath.Clean(mount.MountPath)
		m.mounts[at] = ""
		for _, v := range volumes {
			if v.Name == mount.Name && v.HostPath != nil {
				m.mounts[at] = filepath.Join(v.HostPath.Path, mount.SubPath)
			}
			if v.Name == mount.Name && v.EmptyDir != nil {
				m.emptyDirs = append(m.emptyDirs, at)
			}
		}
	}
	m.locateConfigFile()
	return m, nil
}

// locateConfigFile replaces the path of the configuration file with the host's.
func (m Manifest) locateConfigFile() {
	onHost := func(path string) string { return cmp.Or(m.HostPath(path), path) }
	for _, list := range [][]string{m.Args, m.Environ} {
		for i, setting := range list {
			switch name, path, hasValue := strings.Cut(setting, "="); {
			case name != "--config-file" && name != "-config-file" && name != "ETCD_CONFIG_FILE":
			case hasValue:
				list[i] = name + "=" + onHost(path)
			case i+1 < len(list):
				list[i+1] = onHost(list[i+1])
			}
		}
	}
}

// IsPod reports whether a kubelet runs etcd.
func (m Manifest) IsPod() bool { return m.mounts != nil }

// mountPoint returns the directory of the container whose volume holds a file, or "".
func (m Manifest) mountPoint(path string) string {
	for dir := filepath.Clean(path); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, ok := m.mounts[dir]; ok {
			return dir
		}
	}
	return ""
}

// IsTemporary reports whether a file that etcd's flags name ends with the container or the pod.
func (m Manifest) IsTemporary(path string) bool {
	at := m.mountPoint(path)
	return m.IsPod() && filepath.IsAbs(path) && (at == "" || slices.Contains(m.emptyDirs, at))
}

// HostPath returns where the host has a file that etcd's flags name, or "" if it is on another kind of volume.
func (m Manifest) HostPath(path string) string {
	switch at := m.mountPoint(path); {
	case at == "":
		return path
	case m.mounts[at] == "":
		return ""
	default:
		return m.mounts[at] + filepath.Clean(path)[len(at):]
	}
}
