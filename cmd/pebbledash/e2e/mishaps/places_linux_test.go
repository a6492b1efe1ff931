package mishaps

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"
)

// This file has the incidents in which members, or their logs, get places that the cluster does not know.

func (f *fleet) hasLogged(p *pod, words string) bool {
	log, err := os.ReadFile(p.logPath)
	require.NoError(f.t, err)
	return strings.Contains(string(log), words)
}

// requireLogsInPlace requires that each raft log is where its flag says, if the host can see that.
func (f *fleet) requireLogsInPlace() {
	for _, p := range f.pods {
		files, err := filepath.Glob(f.logDir(p) + "/*.log")
		require.NoError(f.t, err)
		require.True(f.t, len(files) > 0 || f.lacksVolume(), "%s ignores --wal-dir", p.name)
	}
}

// addFirstVolumes restarts members that have never had a volume. The rollout must stop, and goes on with volumes.
func (f *fleet) addFirstVolumes(rng *rand.Rand) {
	for i, p := range f.shuffledPods(rng) {
		hasWarned := f.hasLogged(p, "is on a temporary volume")
		f.halt(pick(rng, f.stop, f.kill), p)
		p.hasLostFiles = true
		p.mayNeedPermit = true
		missing := slices.DeleteFunc(slices.Clone(p.volumes), func(v *volume) bool { return v.path != noMount })
		for _, v := range missing {
			f.provision(v, pick(rng, true, false))
		}
		if i == 0 {
			for _, v := range missing {
				v.source = noMount
			}
			f.awaitRefusals(p)
			f.halt(f.kill, p)
			for _, v := range missing {
				v.source = v.path
			}
		}
		require.True(f.t, hasWarned, "%s does not say that its files end with its container", p.name)
		f.awaitWhole(firstVolumes)
	}
	require.Equal(f.t, f.size, f.permits)
}

// changeClass replaces whole disks with a provisioner's folders, or the other way round.
func (f *fleet) changeClass(rng *rand.Rand) {
	which := f.someVolumes(rng)
	for _, p := range f.somePods(rng) {
		f.t.Logf("other class: %v of %v", which, p)
		f.halt(pick(rng, f.stop, f.kill), p)
		for _, v := range which.of(p) {
			f.provision(v, !v.isWhole())
		}
		p.hasLostFiles = true
		p.mayNeedPermit = true
		f.awaitWhole("other class")
	}
}

// uncoverLeftover moves a member to new volumes. A later rollout lacks these, and finds the old files in their place.
func (f *fleet) uncoverLeftover(rng *rand.Rand) {
	p := pick(rng, f.pods...)
	f.t.Logf("uncovered leftover: %v", p)
	f.halt(f.stop, p)
	var leftovers []string
	for _, v := range p.volumes {
		old := f.copyVolume(v, true)
		// The host mounts the new disk on a folder of its root disk.
		leftovers = append(leftovers, f.newFolder(f.dir))
		f.run("cp", "-dR", old+"/.", leftovers[len(leftovers)-1])
		v.folder = f.unique("moved")
	}
	f.awaitWhole("a move")
	f.halt(pick(rng, f.stop, f.kill), p)
	for i, v := range p.volumes {
		v.source = leftovers[i]
	}
	f.awaitRefusals(p)
	f.halt(f.kill, p)
	for _, v := range p.volumes {
		v.source = v.path
	}
}

// restoreBesideSurvivor loses two machines. Snapshots of their volumes are put back on storage of another kind.
func (f *fleet) restoreBesideSurvivor(rng *rand.Rand) {
	pods := f.shuffledPods(rng)
	survivor := pods[0]
	lost := pods[1:]
	f.t.Logf("restore beside one: %v", survivor)
	copies := map[*volume]*volume{}
	for _, p := range lost {
		for _, v := range p.volumes {
			copied := *v
			f.provision(&copied, !v.isWhole())
			copies[v] = &copied
		}
		f.frozen([]*host{p.host}, func() {
			for _, v := range p.volumes {
				f.run("cp", "-dR", v.path+"/.", copies[v].path)
			}
		})
	}
	f.awaitWhole("the copies")
	// The time decides whether the survivor has learnt that the copies are out of date. Both cases must end well.
	f.superviseFor(pick(rng, 0, restartInterval))
	f.halt(f.stop, survivor)
	f.halt(f.kill, lost...)
	for _, p := range lost {
		p.isWanted = false
		p.hasLostFiles = true
		p.mayNeedPermit = true
		for _, v := range p.volumes {
			*v = *copies[v]
		}
	}
	f.mayLookLost = true
	// Two copies alone would be a quorum, and could not know of the later writes.
	f.await("the survivor does not start", func(map[*host][]string) bool { return f.isLive(survivor) })
	for _, p := range lost {
		p.isWanted = true
	}
}

// copyLog copies the raft logs to disks of their own, if they have no --wal-dir yet, and deletes the originals later.
// Otherwise it deletes the logs in use. The power fails after one more write.
func (f *fleet) copyLog(rng *rand.Rand) {
	var originals []string
	for _, p := range f.pods {
		originals = append(originals, f.logDir(p))
	}
	f.t.Logf("copied log: wal-dir=%q", f.log)
	if f.log == inData && rng.IntN(4) > 0 {
		f.halt(pick(rng, f.stop, f.kill), f.pods...)
		f.log = onDisk
		for i, p := range f.pods {
			p.volumes = append(p.volumes, f.newVolume("fast", onDisk))
			f.run("cp", "-dR", originals[i], f.logDir(p))
		}
		f.awaitWhole("a copy of the log")
		for _, dir := range originals {
			require.NoError(f.t, os.RemoveAll(dir))
		}
	} else {
		f.deleteLogs(f.somePods(rng), pick(rng, "", "/*.log"))
	}
	f.awaitWhole("the deletion of a log")
	f.halt(f.kill, f.pods...)
}

// deleteLogs deletes the files that match a pattern below the directories of the logs, and waits until the members have noticed.
func (f *fleet) deleteLogs(some []*pod, pattern string) {
	const noticed = "wrote the raft log anew"
	count := func(p *pod) int {
		log, err := os.ReadFile(p.logPath)
		require.NoError(f.t, err)
		return strings.Count(string(log), noticed)
	}
	before := map[*pod]int{}
	for _, p := range some {
		before[p] = count(p)
		paths, err := filepath.Glob(f.logDir(p) + pattern)
		require.NoError(f.t, err)
		require.NotEmpty(f.t, paths)
		for _, path := range paths {
			require.NoError(f.t, os.RemoveAll(path))
		}
	}
	f.await("a member does not notice that its log is deleted", func(map[*host][]string) bool {
		return !slices.ContainsFunc(some, func(p *pod) bool { return count(p) == before[p] })
	})
}
