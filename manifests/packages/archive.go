package main

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
)

// writeArchive writes the .tar.gz for manual installation. It contains the program and its accompanying files.
func (r *release) writeArchive(p *program) error {
	folder := "pebbledash-" + r.version + "-linux-" + p.arch
	return r.write(folder+".tar.gz", func(f *os.File) error {
		z, err := gzip.NewWriterLevel(f, gzip.BestCompression)
		if err != nil {
			return err
		}
		t := &tarWriter{Writer: tar.NewWriter(z), r: r}
		t.folder(folder, 0o755, 0)
		t.copy(folder+"/pebbledash", p.binary, 0o755)
		t.header(&tar.Header{Typeflag: tar.TypeSymlink, Name: folder + "/" + plugin, Linkname: "pebbledash", Mode: 0o777})
		for _, name := range []string{"LICENSE", "README.md", "CHANGELOG.md"} {
			t.copy(folder+"/"+name, filepath.Join(r.root, name), 0o644)
		}
		t.file(folder+"/LICENSES", p.licenses, 0o644)
		t.folder(folder+"/completions", 0o755, 0)
		for _, shell := range []string{"bash", "fish", "zsh"} {
			t.file(folder+"/completions/pebbledash."+shell, p.completions[shell], 0o644)
		}
		t.file(folder+"/pebbledash.1", p.manual, 0o644)
		t.folder(folder+"/systemd", 0o755, 0)
		for _, name := range []string{"pebbledash@.service", "pebbledash.sysusers", "README.md"} {
			t.copy(folder+"/systemd/"+name, filepath.Join(r.root, "manifests/systemd", name), 0o644)
		}
		services := []string{"backup/pebbledash-backup.service", "mirror/pebbledash-mirror.service", "mirror/mirror.env"}
		for _, file := range slices.Concat(exampleSettings, services) {
			t.copy(folder+"/systemd/"+filepath.Base(file), filepath.Join(r.root, "manifests", file), 0o644)
		}
		t.folder(folder+"/monitoring", 0o755, 0)
		for _, file := range monitoringFiles {
			t.copy(folder+"/"+file, filepath.Join(r.root, "manifests", file), 0o644)
		}
		return errors.Join(t.err, t.Close(), z.Close())
	})
}

// tarWriter writes a tar archive whose files carry the release's timestamp. After the first error, writes do nothing.
type tarWriter struct {
	*tar.Writer
	r   *release
	err error
}

func (t *tarWriter) header(h *tar.Header) bool {
	if t.err == nil {
		h.ModTime = t.r.time
		h.Format = tar.FormatPAX
		t.err = t.WriteHeader(h)
	}
	return t.err == nil
}

// folder writes a directory entry, with owner as both the user ID and the group ID.
func (t *tarWriter) folder(name string, mode int64, owner int) {
	t.header(&tar.Header{Typeflag: tar.TypeDir, Name: name + "/", Mode: mode, Uid: owner, Gid: owner})
}

func (t *tarWriter) file(name string, content []byte, mode int64) {
	if t.header(&tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: mode, Size: int64(len(content))}) {
		_, t.err = t.Write(content)
	}
}

func (t *tarWriter) copy(name, source string, mode int64) {
	f, err := os.Open(source)
	if err != nil {
		t.err = errors.Join(t.err, err)
		return
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		t.err = errors.Join(t.err, err)
		return
	}
	if t.header(&tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: mode, Size: info.Size()}) {
		_, t.err = io.Copy(t, f)
	}
}

// tree adds everything under the given folder to the archive, sorted by path.
func (t *tarWriter) tree(folder string) {
	var names []string
	err := filepath.WalkDir(folder, func(path string, d os.DirEntry, err error) error {
		if err == nil && path != folder {
			names = append(names, path)
		}
		return err
	})
	t.err = errors.Join(t.err, err)
	slices.Sort(names)
	for _, path := range names {
		name, err := filepath.Rel(folder, path)
		info, serr := os.Stat(path)
		if err := errors.Join(err, serr); err != nil {
			t.err = errors.Join(t.err, err)
			return
		}
		if info.IsDir() {
			t.folder(name, 0o755, 0)
		} else {
			t.copy(name, path, 0o644)
		}
	}
}
