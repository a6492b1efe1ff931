package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"syscall"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// maxForeignFiles is how many unrelated files a new data directory may contain. More files suggest that --data-dir is
// wrong. A few are allowed because RKE2, OpenShift and Bitnami put their own files in the data directory.
const maxForeignFiles = 10

// checkRoutes returns an error if the given routes are set, and differ from the directory's.
func (d *Dir) checkRoutes(routes string) error {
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
func (d *Dir) inspect() (*versionFile, error) {
	names, err := d.list("")
	if err != nil {
		return nil, d.errUnreadable(err)
	}
	if d.walDir != "" {
		names = append(names, LogFilesName)
	}
	if slices.Contains(names, versionName) {
		v, err := d.readVersion()
		if err != nil {
			return nil, err
		}
		rows, err := d.ListLogDatabase()
		state, serr := d.listContents(StateName)
		if err := errors.Join(err, serr); err != nil {
			return nil, d.errUnreadable(err)
		}
		// Older formats keep the raft logs in a Pebble database in log/. An empty log/ counts as a database only if
		// state/ is also empty, which is the case for a new member.
		hasPebbleLog := slices.Contains(names, logName) && (len(rows) > 0 || len(state) == 0)
		lost := ""
		switch {
		case !slices.Contains(names, StateName):
			lost = StateName
		case v.format >= group.LogFileFormats && !slices.Contains(names, LogFilesName) && !hasPebbleLog:
			lost = LogFilesName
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
func (d *Dir) checkLinks() error {
	names, err := d.list("")
	for _, name := range names {
		if name == StateName || (name == LogFilesName && d.walDir == "" && d.Formats() >= group.LogFileFormats) {
			if _, err := d.fs.Stat(d.Path(name)); errors.Is(err, fs.ErrNotExist) {
				return BrokenLinkError(d.Path(name))
			}
		}
	}
	return err
}

// BrokenLinkError returns the error for a link to a volume that is missing.
func BrokenLinkError(path string) error {
	return fmt.Errorf("%s is a broken symbolic link: check that all volumes are mounted", path)
}

// inspectNew checks that a directory without a VERSION file is fit for a new member.
func (d *Dir) inspectNew(names []string) error {
	for _, sub := range []string{snapName, walName} {
		if _, err := d.fs.List(d.fs.PathJoin(d.flagDir(), FolderName, sub)); errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EIO) {
			return d.errUnreadable(err)
		}
	}
	if HoldsEtcd(d.fs, d.flagDir()) {
		return fmt.Errorf("%s is the data directory of an etcd member: to convert it, start Pebbledash in place of "+
			"etcd on all members", d.flagDir())
	}
	d.foreignFiles = nil
	for _, name := range names {
		switch {
		case hasRole(name, ^storeDir), name == HistoryName+history.DamagedSuffix:
		case hasRole(name, storeDir):
			data, err := d.listContents(name)
			if err != nil {
				return d.errUnreadable(err)
			}
			// An interrupted restore has neither the file STARTED nor a raft log.
			if len(data) > 0 && (slices.Contains(names, startedName) || slices.ContainsFunc(data, raftlog.IsFileName)) {
				return engine.Damaged(d.dir, fmt.Errorf("the %s file is missing, but %s contains data", versionName, d.Path(name)))
			}
			if len(data) > 0 {
				return fmt.Errorf("cannot open data directory %s: the %s file is missing, but %s/ contains data (%s); "+
					"to begin without that data, move the directory away", d.dir, versionName, name, SummarizeNames(data))
			}
		default:
			d.foreignFiles = append(d.foreignFiles, name)
		}
	}
	if len(d.foreignFiles) > maxForeignFiles {
		return fmt.Errorf("%s contains many unrelated files (%s), so it is probably the wrong directory: use a "+
			"dedicated data directory, such as %s",
			d.dir, SummarizeNames(d.foreignFiles), d.Path("pebbledash"))
	}
	return nil
}

// SummarizeNames sorts names, and returns the first few as a text.
func SummarizeNames(names []string) string {
	const most = 5
	slices.Sort(names)
	if more := len(names) - most; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), more)
	}
	return strings.Join(names, ", ")
}
