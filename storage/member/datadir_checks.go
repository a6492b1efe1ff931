package member

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// maxForeignFiles is how many unrelated files a new data directory may contain. More files suggest that --data-dir is
// wrong. A few are allowed because RKE2, OpenShift and Bitnami put their own files in the data directory.
const maxForeignFiles = 10

// HoldsMember reports whether --data-dir belongs to a member, even a damaged one or one of etcd.
// If not, HoldsMember checks that a new
// member could use it, and returns any problem as an error. A missing directory is fine.
func HoldsMember(dataDir string) (bool, error) {
	if HoldsEtcd(dataDir) {
		return true, nil
	}
	dir := FilesDir(dataDir)
	if _, err := os.Stat(filepath.Join(dir, versionName)); !errors.Is(err, fs.ErrNotExist) {
		return err == nil, err
	}
	d := &DataDir{fs: engine.OSFS(), dir: dir}
	_, err := d.inspect()
	if engine.IsDamage(err) || HasVerdict(dir) {
		return true, nil
	}
	if err == nil && dir != dataDir && !d.exists(dir) {
		d.dir = dataDir // Too many unrelated files suggest a wrong flag.
		_, err = d.inspect()
	}
	return false, err
}

// checkRoutes returns an error if the given routes are set, and differ from the directory's.
func (d *DataDir) checkRoutes(routes string) error {
	if stored := d.version.identity.Routes; routes != "" && routes != stored {
		return fmt.Errorf("data directory %s was created with a different --resource-groups or --etcd-prefix (stored: "+
			"%q; flags: %q): set the flags to the stored values, or create a new cluster "+
			"with \"pebbledash snapshot restore\"",
			d.dir, stored, routes)
	}
	return nil
}

// inspect returns the content of VERSION, or nil if the directory is new. It returns an error if the
// directory must not be written to.
func (d *DataDir) inspect() (*versionFile, error) {
	names, err := d.list("")
	if err != nil {
		return nil, fmt.Errorf("cannot read data directory %s: %w", d.dir, err)
	}
	if d.walDir != "" {
		names = append(names, logFilesName)
	}
	if slices.Contains(names, versionName) {
		v, err := d.readVersion()
		if err != nil {
			return nil, err
		}
		rows, err := d.listLogDatabase()
		state, serr := d.listContents(stateName)
		if err := errors.Join(err, serr); err != nil {
			return nil, fmt.Errorf("cannot read data directory %s: %w", d.dir, err)
		}
		// Older formats keep the raft logs in a Pebble database in log/. An empty log/ counts as a database only if
		// state/ is also empty, which is the case for a new member.
		hasPebbleLog := slices.Contains(names, logName) && (len(rows) > 0 || len(state) == 0)
		lost := ""
		switch {
		case !slices.Contains(names, stateName):
			lost = stateName
		case v.format >= group.LogFileFormats && !slices.Contains(names, logFilesName) && !hasPebbleLog:
			lost = logFilesName
		case v.format < group.LogFileFormats && !slices.Contains(names, logName):
			lost = logName
		default:
			return v, nil
		}
		return nil, engine.Damaged(d.dir, fmt.Errorf("it is missing the subdirectory %s/", lost))
	}
	return nil, d.inspectNew(names)
}

// checkLinks returns an error if state/ or raft/ is a broken symbolic link, so that an unmounted volume is not mistaken
// for missing data.
func (d *DataDir) checkLinks() error {
	names, err := d.list("")
	for _, name := range names {
		if name == stateName || name == logFilesName && d.Formats() >= group.LogFileFormats {
			if _, err := d.fs.Stat(d.path(name)); errors.Is(err, fs.ErrNotExist) {
				return errBrokenLink(d.path(name))
			}
		}
	}
	return err
}

func errBrokenLink(path string) error {
	return fmt.Errorf("%s is a broken symbolic link: check that all volumes are mounted", path)
}

// inspectNew checks that a directory without a VERSION file is fit for a new member.
func (d *DataDir) inspectNew(names []string) error {
	for _, sub := range []string{snapName, walName} {
		if _, err := d.fs.List(d.fs.PathJoin(d.flagDir(), etcdName, sub)); errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EIO) {
			return fmt.Errorf("cannot read data directory %s: %w", d.dir, err)
		}
	}
	if holdsEtcd(d.fs, d.flagDir()) {
		return fmt.Errorf("%s is the data directory of an etcd member: to convert it, start Pebbledash in place of "+
			"etcd on all members", d.flagDir())
	}
	d.foreignFiles = nil
	for _, name := range names {
		switch name {
		case tempName, lockName, holderName, peersName, originName, startedName, lostAndFound, FixturesName,
			markName, seenName, repairName, walDirName, damagedName, strayName, purgedName, signpostName, snapName, walName:
		case logName, logFilesName, stateName, checkpointsName, historyName:
			data, err := d.listContents(name)
			if err != nil {
				return fmt.Errorf("cannot read data directory %s: %w", d.dir, err)
			}
			// An interrupted restore has neither the file STARTED nor a raft log.
			if len(data) > 0 && (slices.Contains(names, startedName) || slices.ContainsFunc(data, raftlog.IsFileName)) {
				return engine.Damaged(d.dir, fmt.Errorf("the %s file is missing, but %s contains data", versionName, d.path(name)))
			}
			if len(data) > 0 {
				return fmt.Errorf("cannot open data directory %s: the %s file is missing, but %s/ contains data (%s); "+
					"if you no longer need the data, empty the data directory", d.dir, versionName, name, summarizeNames(data))
			}
		default:
			d.foreignFiles = append(d.foreignFiles, name)
		}
	}
	if len(d.foreignFiles) > maxForeignFiles {
		return fmt.Errorf("%s contains many unrelated files (%s), so it is probably the wrong directory: use a "+
			"dedicated data directory, such as %s",
			d.dir, summarizeNames(d.foreignFiles), d.path("pebbledash"))
	}
	return nil
}

func summarizeNames(names []string) string {
	const most = 5
	slices.Sort(names)
	if more := len(names) - most; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), more)
	}
	return strings.Join(names, ", ")
}
