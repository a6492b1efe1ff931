package mishaps

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// An incident is a step of TestContainers. It begins while all members serve, and ends when its cause is gone.
type incident struct {
	happen func(*fleet, *rand.Rand)
	fits   func(layout) bool
	// weight is its share of the draws.
	weight int
}

// firstVolumes is the first incident of each layout that lacks a volume.
const firstVolumes = "first volumes"

var incidents = map[string]incident{
	firstVolumes:         {(*fleet).addFirstVolumes, fitsAll, 0},
	"lost volume":        {(*fleet).loseVolume, canMissVolume, 3},
	"late mount":         {(*fleet).mountLate, canMissVolume, 3},
	"new volumes":        {(*fleet).replaceInTurn, hasPeers, 2},
	"other class":        {(*fleet).changeClass, hasPeers, 1},
	"new paths":          {(*fleet).copyToNewPaths, fitsAll, 2},
	"uncovered leftover": {(*fleet).uncoverLeftover, hasPeers, 1},
	"restore beside one": {(*fleet).restoreBesideSurvivor, hasPeers, 2},
	// FUSE hides the files that are deleted while they are open. Only ext4 can be filled to the last block.
	"copied log":        {(*fleet).copyLog, func(l layout) bool { return l.fileSystem != "exfat" }, 2},
	"deleted directory": {(*fleet).deleteDirectory, func(l layout) bool { return l.fileSystem != "exfat" && !l.hasMountInDataDir() }, 1},
	"full disk":         {(*fleet).fillDisks, func(l layout) bool { return l.fileSystem == "ext4" }, 2},
	"restore":           {(*fleet).restoreAll, func(l layout) bool { return !l.hasMountInDataDir() }, 1},
}

func hasPeers(l layout) bool { return l.size > 1 }

func fitsAll(layout) bool { return true }

// canMissVolume is false for an only member with one volume: nothing else remembers that.
func canMissVolume(l layout) bool { return l.size > 1 || l.hasLogVolume() }

// somePods returns at least one pod, in a random order.
func (f *fleet) somePods(rng *rand.Rand) []*pod {
	return f.shuffledPods(rng)[:1+rng.IntN(f.size)]
}

func (f *fleet) shuffledPods(rng *rand.Rand) []*pod {
	pods := slices.Clone(f.pods)
	rng.Shuffle(len(pods), func(i, j int) { pods[i], pods[j] = pods[j], pods[i] })
	return pods
}

// A selection is a range of [pod.volumes].
type selection struct{ from, to int }

func (c selection) of(p *pod) []*volume { return p.volumes[c.from:c.to] }

func (c selection) String() string { return fmt.Sprint([]string{"data", "log"}[c.from:c.to]) }

func (f *fleet) someVolumes(rng *rand.Rand) selection {
	if !f.hasLogVolume() {
		return selection{0, 1}
	}
	return pick(rng, selection{0, 1}, selection{1, 2}, selection{0, 2})
}

// missableVolumes is like someVolumes, but leaves an only member its data.
func (f *fleet) missableVolumes(rng *rand.Rand) selection {
	if f.size == 1 {
		return selection{1, 2}
	}
	return f.someVolumes(rng)
}

// loseVolume begins a rollout whose containers lack volumes, and rolls it back.
func (f *fleet) loseVolume(rng *rand.Rand) {
	p := pick(rng, f.pods...)
	which := f.missableVolumes(rng)
	f.halt(pick(rng, f.stop, f.kill), p)
	for _, v := range which.of(p) {
		v.source = pick(rng, noMount, memoryMount, "unmounted", "unmounted")
		switch {
		case v.source == "unmounted" && v.isWhole():
			v.source = f.newFolder(f.dir) // The host's mount point, without the disk.
		case v.source == "unmounted", !hasRealDisks():
			v.source = noMount
		}
		f.t.Logf("lost volume: %v gets %s at %s", p, filepath.Base(v.source), v.mountPoint)
	}
	f.mayLookLost = f.size == 1
	f.awaitRefusals(p)
	f.halt(f.kill, pick(rng, []*pod{p}, f.pods)...)
	for _, v := range p.volumes {
		v.source = v.path
	}
}

// awaitRefusals waits until two containers without a volume have exited. The second finds what the first has left.
func (f *fleet) awaitRefusals(p *pod) {
	limit := p.failures + 2
	f.await("a member without its volume neither serves nor exits", func(map[*host][]string) bool { return p.failures >= limit })
	f.write()
}

// mountLate cuts the power. Some containers then start before the disks of their hosts are mounted.
func (f *fleet) mountLate(rng *rand.Rand) {
	late := f.somePods(rng)
	which := f.missableVolumes(rng)
	delay := time.Duration(rng.IntN(4)) * time.Second
	if len(late) == f.size && which.from == 0 && f.laterState == "new" {
		late = late[1:] // They would found an empty cluster, as etcd does.
	}
	f.t.Logf("late mount: %v of %v, by %v", which, late, delay)
	f.halt(f.kill, f.pods...)
	for _, p := range late {
		p.isWanted = false
		for _, v := range which.of(p) {
			if v.isWhole() {
				v.source = f.newFolder(f.dir)
			} else {
				v.source = f.newFolder(v.disk)
				f.mayLookReplaced = true
			}
		}
	}
	// A member with data must listen first, for the same reason.
	f.await("a member with its volumes does not start", func(map[*host][]string) bool {
		return !slices.ContainsFunc(f.pods, func(p *pod) bool { return p.isWanted && !f.isLive(p) })
	})
	f.mayLookLost = f.mayLookReplaced || len(late) == f.size
	for _, p := range late {
		p.isWanted = true
	}
	f.superviseFor(delay)
	for _, p := range late {
		for _, v := range p.volumes {
			v.source = v.path
		}
	}
}

func (f *fleet) isLive(p *pod) bool {
	ctx, cancel := context.WithTimeout(f.t.Context(), patience)
	defer cancel()
	_, err := server.Fetch(ctx, nil, p.metrics+"/livez")
	return err == nil
}

// replaceInTurn gives one member after the other new, empty volumes.
func (f *fleet) replaceInTurn(rng *rand.Rand) {
	which := f.someVolumes(rng)
	for _, p := range f.somePods(rng) {
		f.t.Logf("new volumes: %v of %v", which, p)
		f.replace(p, which.of(p), pick(rng, f.stop, f.kill))
	}
}

func (f *fleet) replace(p *pod, volumes []*volume, how func(...*host)) {
	f.halt(how, p)
	for _, v := range volumes {
		f.provision(v, v.isWhole())
	}
	p.hasLostFiles = true
	f.awaitWhole("new volumes")
}

// copyToNewPaths copies volumes to storage of any kind, and changes the flags to new mount points.
func (f *fleet) copyToNewPaths(rng *rand.Rand) {
	some := f.somePods(rng)
	which := f.someVolumes(rng)
	ids := f.memberIDs()
	for group := range slices.Chunk(some, pick(rng, 1, f.size)) {
		f.t.Logf("new paths: %v of %v", which, group)
		f.halt(pick(rng, f.stop, f.kill), group...)
		for _, p := range group {
			for _, v := range which.of(p) {
				f.copyVolume(v, pick(rng, true, false))
				v.folder = f.unique("moved")
			}
		}
		f.awaitWhole("new paths")
	}
	require.Equal(f.t, ids, f.memberIDs(), "an intact copy was repaired")
}

// copyVolume gives a stopped member a copy of a volume, and returns the path of the original.
func (f *fleet) copyVolume(v *volume, isWhole bool) (old string) {
	old = v.path
	f.provision(v, isWhole)
	f.run("cp", "-dR", old+"/.", v.path)
	return old
}

func (f *fleet) memberIDs() (ids []uint64) {
	f.await("no member lists the others", func(map[*host][]string) bool {
		listed := f.members(f.hosts[0])
		ids = nil
		for _, h := range f.founders {
			ids = append(ids, listed[h])
		}
		return len(listed) == f.size
	})
	return ids
}

// fillDisks leaves members no space, reads and writes, and frees the space.
func (f *fleet) fillDisks(rng *rand.Rand) {
	some := f.somePods(rng)
	which := f.someVolumes(rng)
	f.t.Logf("full disk: %v of %v", which, some)
	var ballast []string
	for _, p := range some {
		p.hasFullDisk = true
		for _, v := range which.of(p) {
			ballast = append(ballast, f.fill(v.disk))
		}
	}
	f.rescue(some[0])

	// The last value cannot be compressed, and is more than a raft log has allocated in advance.
	large := make([]byte, 512<<10)
	_, _ = rand.NewChaCha8([32]byte{byte(rng.Uint32())}).Read(large)
	f.put(some[0], "", string(large))
	f.halt(f.kill, some[:rng.IntN(len(some)+1)]...)
	f.superviseFor(time.Duration(rng.IntN(3)) * time.Second)
	for _, file := range ballast {
		require.NoError(f.t, os.Remove(file))
	}
	// A member that has failed a write may still answer reads for a moment.
	f.halt(f.kill, some...)
}

// put writes a new key for each padding, until a write fails.
func (f *fleet) put(p *pod, paddings ...string) {
	_ = f.call(p.host, func(ctx context.Context, c *clientv3.Client) error {
		for _, padding := range paddings {
			key := f.unique("/registry/pods/a/")
			if _, err := c.Put(ctx, key, strings.Repeat(key, 3)+padding); err != nil {
				return err
			}
			f.acked = append(f.acked, key)
		}
		return nil
	})
}

// rescue saves a snapshot of a member whose disk takes no more files, and requires that the member goes on serving.
func (f *fleet) rescue(p *pod) (file []byte) {
	require.True(f.t, within(hangTimeout, func() bool {
		var err error
		file, err = f.snapshot(p, f.acked)
		return (err == nil && f.read(p.host) != nil) || !p.isRunning()
	}), "%s gives no snapshot", p.name)
	require.True(f.t, p.isRunning(), "a snapshot has stopped %s", p.name)
	return file
}

// deleteDirectory deletes the files of a running member. An only member is restored from its last snapshot.
func (f *fleet) deleteDirectory(rng *rand.Rand) {
	p := pick(rng, f.pods...)
	dirs := f.hostDirs(p)
	dirs = dirs[:1+rng.IntN(len(dirs))]
	f.t.Logf("deleted directory: %v loses %d", p, len(dirs))
	f.checkAdvice(p)
	p.hasLostFiles = true
	f.mayLookLost = true
	f.frozen([]*host{p.host}, func() { f.empty(dirs...) })
	if f.size == 1 {
		file := f.rescue(p)
		f.halt(f.kill, p)
		f.restoreFrom(file)
	} else {
		_, _ = f.snapshot(p, nil) // A member with peers may stop by itself, to be repaired.
		f.halt(f.kill, p)
	}
	f.mayLookLost = false
}

func (f *fleet) empty(dirs ...string) {
	f.run("find", slices.Concat(dirs, []string{"-mindepth", "1", "-delete"})...)
}

// restoreAll restores all members from a new snapshot, and then salvages the files that one had before.
func (f *fleet) restoreAll(rng *rand.Rand) {
	p := pick(rng, f.pods...)
	f.t.Logf("restore: from %v", p)
	file := f.rescue(p)
	saved := slices.Clone(f.acked)
	f.halt(pick(rng, f.stop, f.kill), f.pods...)
	aside := f.restoreFrom(file)
	f.awaitWhole("restore")

	// The old directory still names the path of --wal-dir. The new store's log there must grow beyond the old one.
	f.put(p, make([]string, 40)...)
	salvaged := filepath.Join(f.dir, f.unique("salvaged"))
	report, err := p.command("salvage", filepath.Join(aside, p.name), salvaged).CombinedOutput()
	if err != nil {
		require.NotEqual(f.t, inData, f.log, "salvage fails: %s", report)
		return
	}
	file, err = os.ReadFile(salvaged)
	require.NoError(f.t, err)
	require.Empty(f.t, keysIn(file, without(f.acked, saved)), "salvage has read the log of another store: %s", report)
	if strings.Contains(string(report), "nothing is lost") {
		require.Empty(f.t, without(saved, keysIn(file, saved)), "salvage lacks these writes: %s", report)
	}
}

// restoreFrom follows docs/operations/restore.md: the restore gets a new token, and the flags keep the old one. It returns
// a folder with the old data directories, under the members' names.
func (f *fleet) restoreFrom(file []byte) (aside string) {
	path := filepath.Join(f.dir, f.unique("snapshot"))
	require.NoError(f.t, os.WriteFile(path, file, 0o600))
	token := f.unique("token")
	aside = f.newFolder(f.dir)
	for _, p := range f.pods {
		dirs := f.hostDirs(p)
		f.copyTree(dirs[0], filepath.Join(aside, p.name))
		f.empty(dirs...)
		f.prepareContainer(p)
		out, err := p.command(slices.Concat([]string{"snapshot", "restore", path}, f.identityFlags(p.host),
			[]string{"--initial-cluster-token=" + token, "--bump-revision=1000000000", "--mark-compacted"})...).CombinedOutput()
		require.NoError(f.t, err, "%s", out)
		p.hasLostFiles = false
	}
	return aside
}
