package main

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io"
	"os"
	"path/filepath"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// nonrootID is the image's user and group ID. It is numeric, so that Kubernetes can verify runAsNonRoot.
const nonrootID = 65532

// writeImages creates the two images of manifests/Containerfile. They have the same files.
func (r *release) writeImages(p *program) error {
	base, err := r.layer(func(t *tarWriter) {
		t.folder("etc", 0o755, 0)
		t.file("etc/passwd", []byte("root:x:0:0:root:/root:/sbin/nologin\nnonroot:x:65532:65532:nonroot:/var/lib/pebbledash:/sbin/nologin\n"), 0o644)
		t.file("etc/group", []byte("root:x:0:\nnonroot:x:65532:\n"), 0o644)
		t.folder("etc/ssl", 0o755, 0)
		t.folder("etc/ssl/certs", 0o755, 0)
		t.file("etc/ssl/certs/ca-certificates.crt", rootCertificates(), 0o644)
		t.folder("tmp", 0o1777, 0)
		t.folder("var", 0o755, 0)
		t.folder("var/lib", 0o755, 0)
		t.folder("var/lib/pebbledash", 0o700, nonrootID)
	})
	if err != nil {
		return err
	}
	top, err := r.layer(func(t *tarWriter) {
		t.folder("usr", 0o755, 0)
		t.folder("usr/local", 0o755, 0)
		t.folder("usr/local/bin", 0o755, 0)
		t.copy("usr/local/bin/pebbledash", p.binary, 0o755)
		t.header(&tar.Header{Typeflag: tar.TypeSymlink, Name: "usr/local/bin/etcd", Linkname: "pebbledash", Mode: 0o777})
		t.copy("usr/local/bin/etcdctl", p.etcdctl, 0o755)
		t.copy("usr/local/bin/etcdutl", p.etcdutl, 0o755)
		for _, folder := range []string{"usr/share", "usr/share/licenses", "usr/share/licenses/pebbledash"} {
			t.folder(folder, 0o755, 0)
		}
		t.file(licensesPath, p.licenses, 0o644)
	})
	if err != nil {
		return err
	}
	img := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	created := v1.Time{Time: r.time}
	img, err = mutate.Append(img,
		mutate.Addendum{Layer: base, History: v1.History{Created: created, CreatedBy: "authorities, users and the data directory"}},
		mutate.Addendum{Layer: top, History: v1.History{Created: created, CreatedBy: "pebbledash " + r.version}})
	if err != nil {
		return err
	}
	config, err := img.ConfigFile()
	if err != nil {
		return err
	}
	config = config.DeepCopy()
	config.OS = "linux"
	config.Architecture = p.arch
	config.Created = created
	config.Config = v1.Config{
		User: "65532:65532", WorkingDir: "/var/lib/pebbledash",
		Env:          []string{"PATH=/usr/local/bin"},
		Entrypoint:   []string{"/usr/local/bin/pebbledash"},
		Cmd:          []string{"--data-dir=/var/lib/pebbledash/data"},
		ExposedPorts: map[string]struct{}{"2379/tcp": {}, "2380/tcp": {}, "2381/tcp": {}},
		Labels: map[string]string{
			"org.opencontainers.image.title": "pebbledash", "org.opencontainers.image.description": summary,
			"org.opencontainers.image.version": r.version, "org.opencontainers.image.source": homepage,
			"org.opencontainers.image.licenses": "Apache-2.0",
		},
	}
	// The second image starts like etcd's. Only root can read the keys and the data that etcd's image leaves.
	likeEtcd := config.DeepCopy()
	likeEtcd.Config.User = "0:0"
	likeEtcd.Config.WorkingDir = "/"
	likeEtcd.Config.Entrypoint = nil
	likeEtcd.Config.Cmd = []string{"/usr/local/bin/etcd"}
	return errors.Join(r.writeImage(img, config, "pebbledash", ".oci.tar"), r.writeImage(img, likeEtcd, "pebbledash/etcd", ".etcd.tar"))
}

// writeImage creates an OCI archive for podman, docker and ctr.
func (r *release) writeImage(img v1.Image, config *v1.ConfigFile, repository, suffix string) error {
	img, err := mutate.ConfigFile(img, config)
	if err != nil {
		return err
	}
	name := "localhost/" + repository + ":" + r.version
	arch := config.Architecture
	folder := filepath.Join(r.work, "image-"+arch+suffix)
	files, err := layout.Write(folder, empty.Index)
	if err != nil {
		return err
	}
	// The annotations give the image its name and tag when a container runtime loads it.
	if err := files.AppendImage(img, layout.WithPlatform(v1.Platform{OS: "linux", Architecture: arch}), layout.WithAnnotations(map[string]string{
		"io.containerd.image.name": name, "org.opencontainers.image.ref.name": r.version,
	})); err != nil {
		return err
	}
	if err := addDockerManifest(files, img, name); err != nil {
		return err
	}
	return r.write(r.imageFile(arch, suffix), func(f *os.File) error {
		t := &tarWriter{Writer: tar.NewWriter(f), r: r}
		t.tree(folder)
		return errors.Join(t.err, t.Close())
	})
}

// imageFile returns the name of an image's archive.
func (r *release) imageFile(arch, suffix string) string {
	return "pebbledash-" + r.version + "-linux-" + arch + suffix
}

// addDockerManifest adds manifest.json to an OCI layout. Docker needs that file unless it stores images in containerd.
func addDockerManifest(files layout.Path, img v1.Image, name string) error {
	m, err := img.Manifest()
	if err != nil {
		return err
	}
	blob := func(d v1.Descriptor) string { return "blobs/" + d.Digest.Algorithm + "/" + d.Digest.Hex }
	entry := tarball.Descriptor{Config: blob(m.Config), RepoTags: []string{name}}
	for _, layer := range m.Layers {
		entry.Layers = append(entry.Layers, blob(layer))
	}
	content, err := json.Marshal(tarball.Manifest{entry})
	if err != nil {
		return err
	}
	return files.WriteFile("manifest.json", content, 0o644)
}

// layer builds an image layer. The callback writes the layer's files.
func (r *release) layer(fill func(*tarWriter)) (v1.Layer, error) {
	var content bytes.Buffer
	t := &tarWriter{Writer: tar.NewWriter(&content), r: r}
	fill(t)
	if err := errors.Join(t.err, t.Close()); err != nil {
		return nil, err
	}
	return tarball.LayerFromOpener(func() (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(content.Bytes())), nil
	}, tarball.WithMediaType(types.OCILayer), tarball.WithCompressedCaching)
}

// rootCertificates returns the root certificates that browsers trust, for connections to public services.
func rootCertificates() []byte {
	var b bytes.Buffer
	for root := range bundle.Roots() {
		if root.Constraint == nil { // Skip roots that are only partly trusted, because PEM cannot express that.
			_ = pem.Encode(&b, &pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate})
		}
	}
	return b.Bytes()
}
