package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/preflight"
)

// kubeadmDir holds kubeadm's files on a control-plane node.
const kubeadmDir = connect.KubeadmDir

// kubeadmFile returns the path of one of etcd's certificates or keys.
func kubeadmFile(name string) string { return filepath.Join(kubeadmDir, "pki/etcd", name) }

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// readStaticPod reads the manifest of one of kubeadm's static pods, whose program has the same name.
func readStaticPod(name string) (preflight.Manifest, error) {
	path := filepath.Join(kubeadmDir, "manifests", name+".yaml")
	content, err := os.ReadFile(path)
	if err != nil {
		return preflight.Manifest{}, err
	}
	m, err := preflight.ParseManifestOf(name, path, content)
	if err != nil {
		err = fmt.Errorf("%s: %w", path, err)
	}
	return m, err
}

// valueIn returns the last value of a flag in a manifest, or "".
func valueIn(m preflight.Manifest, flag string) (value string) {
	for i, arg := range m.Args {
		switch name, text, hasValue := strings.Cut(arg, "="); {
		case name != "--"+flag && name != "-"+flag:
		case hasValue:
			value = text
		case i+1 < len(m.Args):
			value = m.Args[i+1]
		}
	}
	return value
}

// kubeadmSource returns the etcd of this control-plane node, as far as the node's files tell it.
func kubeadmSource() (source sideFlags, isExternal bool) {
	local := kubeadmFile("healthcheck-client")
	if _, err := os.Stat(local + ".crt"); !errors.Is(err, fs.ErrNotExist) && fileExists(kubeadmFile("ca.crt")) {
		return sideFlags{urls: []string{"https://127.0.0.1:2379"}, caFile: kubeadmFile("ca.crt"), certFile: local + ".crt", keyFile: local + ".key"}, false
	}
	// A node with an external etcd has only kube-apiserver's certificate.
	if m, err := readStaticPod("kube-apiserver"); err == nil && valueIn(m, "etcd-servers") != "" {
		return sideFlags{
			urls: strings.Split(valueIn(m, "etcd-servers"), ","), caFile: m.HostPath(valueIn(m, "etcd-cafile")),
			certFile: m.HostPath(valueIn(m, "etcd-certfile")), keyFile: m.HostPath(valueIn(m, "etcd-keyfile")),
		}, true
	}
	if !fileExists(kubeadmFile("ca.crt")) {
		return sideFlags{}, false
	}
	source.caFile = kubeadmFile("ca.crt")
	if client := filepath.Join(kubeadmDir, "pki/apiserver-etcd-client"); fileExists(client + ".crt") {
		source.certFile = client + ".crt"
		source.keyFile = client + ".key"
	}
	return source, true
}

// hostOf returns the host and port of an endpoint.
func hostOf(endpoint string) string {
	if u, err := url.Parse(endpoint); err == nil && u.Host != "" {
		return u.Host
	}
	return endpoint
}

// isManifestOf reports whether etcd's manifest describes the source.
func isManifestOf(m preflight.Manifest, from []string) bool {
	for own := range strings.SplitSeq(valueIn(m, "listen-client-urls")+","+valueIn(m, "advertise-client-urls"), ",") {
		own = strings.Replace(own, "//0.0.0.0:", "//127.0.0.1:", 1)
		if slices.ContainsFunc(from, func(u string) bool { return hostOf(u) == hostOf(own) }) {
			return true
		}
	}
	return false
}

// restrictingFlags are the parts of the names of all flags with which etcd might refuse a certificate of its authority.
var restrictingFlags = []string{"crl-file", "cert-allowed", "config-file"}

// checkEtcdAdmitsAll implements [migrate.Admission.CheckSourceAdmitsAll] with the manifest of this node's etcd.
func checkEtcdAdmitsAll(from []string, caFile string) error {
	// The manifest is moved away to stop etcd. Without its folder, the mirror would not see that it changes.
	if folder := filepath.Join(kubeadmDir, "manifests"); !fileExists(folder) {
		return fmt.Errorf("the mirror cannot see etcd's manifest in %s; if it runs in a pod, mount that folder", folder)
	}
	m, err := readStaticPod("etcd")
	if err != nil {
		return err
	}
	if !isManifestOf(m, from) {
		return errors.New("--from does not name this node's etcd")
	}
	for _, setting := range slices.Concat(m.Args, m.Environ) {
		name, _, _ := strings.Cut(setting, "=")
		isNamed := func(flag string) bool {
			return strings.Contains(name, flag) || strings.Contains(name, connect.EnvName(flag))
		}
		if slices.ContainsFunc(restrictingFlags, isNamed) {
			return fmt.Errorf("etcd's manifest has %s", name)
		}
	}
	for _, flag := range []string{"trusted-ca-file", "peer-trusted-ca-file"} {
		if m.HostPath(valueIn(m, flag)) != caFile {
			return fmt.Errorf("etcd's --%s is not %s", flag, caFile)
		}
	}
	return nil
}
