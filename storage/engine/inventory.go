package engine

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"
)

// These are the names of Pebble's two markers.
const (
	manifestMarker = "manifest"
	formatMarker   = "format-version"
)

// inventory maps the name of each table and blob file of a database to its size.
type inventory map[string]int64

func dataFileName(number uint64, suffix string) string { return fmt.Sprintf("%06d%s", number, suffix) }

// HasDataFiles reports whether dir has a table or a blob file.
func HasDataFiles(fs FS, dir string) (bool, error) {
	names, err := fs.List(dir)
	return slices.ContainsFunc(names, IsDataFile), Damaged(dir, err)
}

// readInventory reads the current manifest in dir.
func readInventory(fs FS, dir string) (inventory, error) {
	var name string
	for _, marker := range []string{formatMarker, manifestMarker} {
		var err error
		if name, err = atomicfs.ReadMarker(fs, dir, marker); err == nil && name == "" {
			err = fmt.Errorf("the file %s%s.* is missing", markerPrefix, marker)
		}
		if err != nil {
			return nil, Damaged(dir, err)
		}
	}
	path := fs.PathJoin(dir, name)
	f, err := fs.Open(path)
	if err != nil {
		return nil, Damaged(path, err)
	}
	defer func() { _ = f.Close() }() // Nothing was written.
	info, err := f.Stat()
	if err == nil {
		err = checkManifest(f, name, info.Size())
	}
	if err != nil {
		return nil, Damaged(path, err)
	}
	m, err := readManifest(io.NewSectionReader(f, 0, info.Size()))
	if err != nil {
		return nil, Damaged(path, err)
	}
	return m.inventory(), nil
}

func (m *manifestState) inventory() inventory {
	files := inventory{}
	for _, t := range m.tables {
		name, size := m.fileOf(t)
		files[name] = size
	}
	for _, b := range m.blobs {
		files[dataFileName(b.number, blobSuffix)] = int64(b.size)
	}
	return files
}

// fileOf returns the name and the size of the file that holds a table.
func (m *manifestState) fileOf(t tableField) (name string, size int64) {
	if t.isVirtual {
		return dataFileName(t.backing, tableSuffix), int64(m.backings[t.backing])
	}
	return dataFileName(t.number, tableSuffix), int64(t.size)
}

func checkSize(fs FS, path string, want int64) error {
	info, err := fs.Stat(path)
	if err == nil && info.Size() != want {
		err = fmt.Errorf("it has %d bytes instead of %d", info.Size(), want)
	}
	return Damaged(path, err)
}

// checkSizes returns an error if a closed database lacks a data file with the given suffix, or a part of one. When it
// opens a database, Pebble checks only the tables (pebblefaults.TestOpenOverlooksEmptyBlobFile).
func checkSizes(fs FS, dir, suffix string) error {
	if has, err := HasDataFiles(fs, dir); !has {
		return err
	}
	files, err := readInventory(fs, dir)
	for name, size := range files {
		if err == nil && strings.HasSuffix(name, suffix) {
			err = checkSize(fs, fs.PathJoin(dir, name), size)
		}
	}
	return err
}

// readLiveInventory is like readInventory, for a database that may be in use.
func readLiveInventory(fs FS, dir string) (inventory, error) {
	if files, err := readInventory(fs, dir); err == nil {
		return files, nil
	}
	return readInventory(fs, dir) // Pebble may just have moved its marker to a new manifest.
}

// CheckManifest returns a [FileError] if the manifest on disk does not describe the open database. The database would
// not open again, and neither would a checkpoint of it.
func (d *DB) CheckManifest() error {
	before, err := d.tableFiles()
	if err != nil {
		return err
	}
	files, err := readLiveInventory(Uncached(d.fs), d.dir)
	if err != nil {
		return err
	}
	// Pebble writes the manifest before it changes its list of tables. Metrics waits for such a change to finish.
	d.pebble.Metrics()
	after, err := d.tableFiles()
	for name := range before {
		if _, isListed := files[name]; after[name] && !isListed {
			return Damaged(d.dir, errors.New("the manifest does not list "+name))
		}
	}
	return err
}

// tableFiles returns the names of the files of all live tables.
func (d *DB) tableFiles() (map[string]bool, error) {
	levels, err := d.pebble.SSTables()
	names := map[string]bool{}
	for _, t := range slices.Concat(levels...) {
		names[dataFileName(uint64(t.BackingSSTNum), tableSuffix)] = true
	}
	return names, err
}

// DataBytes returns the size of the tables and blob files of the database in dir, or 0 if it is unknown.
func DataBytes(fs FS, dir string) (bytes int64) {
	files, _ := readLiveInventory(fs, dir)
	for _, size := range files {
		bytes += size
	}
	return bytes
}

// CheckFiles reads from the disk all tables and blob files of the database in dir, which may be in use. It begins with
// the file whose path is suspect, if there is one, and goes on in random order. It returns a [FileError] for the first
// file that is damaged.
func CheckFiles(fs FS, dir, suspect string, pace Pace) error {
	if has, err := HasDataFiles(fs, dir); !has {
		return err
	}
	files, err := readLiveInventory(fs, dir)
	if err != nil {
		return err
	}
	for _, name := range slices.AppendSeq([]string{fs.PathBase(suspect)}, maps.Keys(files)) {
		size, isLive := files[name]
		if !isLive {
			continue
		}
		path := fs.PathJoin(dir, name)
		problem := checkSize(fs, path, size)
		if problem == nil {
			problem = CheckFile(Uncached(fs), path, pace)
		}
		if problem == nil {
			continue
		}
		// The database may have deleted the file meanwhile.
		files, err = readLiveInventory(fs, dir)
		if _, isLive := files[name]; isLive || err != nil || !IsDamage(problem) {
			return problem
		}
	}
	return nil
}
