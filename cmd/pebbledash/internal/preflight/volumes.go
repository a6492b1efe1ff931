package preflight

import (
	"os"
	"path/filepath"

	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/member"
)

// JudgeVolumes adds the findings about the volumes of --data-dir and --wal-dir, whose values are given.
func (r *Report) JudgeVolumes(m Manifest, dataDir, walDir string) {
	files := filepath.Join(dataDir, member.FolderName)
	r.judgeVolume(m, "--data-dir", files, false)
	if walDir != "" && filepath.Clean(walDir) != filepath.Join(files, etcddir.WALName) {
		r.judgeVolume(m, "--wal-dir", walDir, true)
	}
}

func (r *Report) judgeVolume(m Manifest, flag, dir string, isLog bool) {
	if m.IsTemporary(dir) {
		r.Addf(Problem, "volume", "the pod has no persistent volume for %s (%s), so these files end with the container or the pod: "+
			"mount a volume there", flag, dir)
		return
	}
	dir = m.HostPath(dir)
	if _, err := os.Stat(dir); err != nil {
		return // The dry run reports that.
	}
	concerns, err := member.TryFileSystem(flag, dir, isLog)
	for _, c := range concerns {
		r.Addf(Note, "volume", "%s: %s", c.Summary, c.Remedy)
	}
	if err != nil {
		r.Addf(Problem, "volume", "%v; run this command as root or etcd's user, or use another file system", err)
	}
}
