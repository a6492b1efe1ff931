package mishaps

import (
	"bytes"
	"context"
	"crypto/sha256"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// restartInterval is the least time between two starts of a container by the supervisor.
const restartInterval = 1500 * time.Millisecond

// These match advice that gives up writes of the cluster, and advice that gives up a member's files.
const (
	clusterAdvice = `--force-new-cluster|restore a backup|salvage --in-place`
	memberAdvice  = `(delete|empty) (its|the|this) (data )?directory|directory can be deleted|move [^;"]* away`
)

// A pod is a host whose member runs in a new container at each start.
type pod struct {
	*host
	root string
	// volumes holds the volume of the data, and then that of the log, if it has its own.
	volumes []*volume
	// hasLostFiles is set from the loss or the replacement of its files until all members serve again.
	hasLostFiles bool
	// hasFullDisk is set from the filling of a disk until all members serve again.
	hasFullDisk bool
	// mayNeedPermit is set while the member may ask for "members repair". The operator runs that command once.
	mayNeedPermit bool
	hasPermit     bool
	// namedCommand is the command that the last container has named, until it has succeeded.
	namedCommand string
	// isJudged is set once the end of the last container has been checked.
	isJudged bool
	// startedAt is zero if the supervisor need not wait with the next container.
	startedAt time.Time
	// checkedBytes is the part of the last container's log whose advice is checked.
	checkedBytes int
	// failures counts the containers that have exited by themselves.
	failures int
}

func (p *pod) String() string { return p.name }

// lacksVolume reports whether the last container has something else in the place of a volume.
func (p *pod) lacksVolume() bool {
	return slices.ContainsFunc(p.volumes, func(v *volume) bool { return v.mounted != v.path })
}

// A fleet is a site whose members run in containers, below a supervisor.
type fleet struct {
	*site
	layout
	pods []*pod
	// snapshots decides when a snapshot is saved, and of which member.
	snapshots *rand.Rand
	// mayLookLost is set while the members cannot know that their cluster still has all its data.
	mayLookLost bool
	// mayLookReplaced is set while the members cannot tell a missing volume from a new one.
	mayLookReplaced bool
	// layers holds the folders of the containers' overlays, or is empty.
	layers string
	// permits counts the repairs that the operator has permitted.
	permits int
}

func newFleet(t *testing.T, program *server.Binary, l layout, seed uint64) *fleet {
	t.Helper()
	skipWithoutNamespace(t)
	f := &fleet{site: prepareSite(t, program, l.size, l.log != inData), layout: l, snapshots: rand.New(rand.NewPCG(seed, 0))}
	for _, h := range f.founders {
		p := &pod{host: h, root: h.volume, volumes: []*volume{f.newVolume("store", l.data)}}
		if l.hasLogVolume() {
			p.volumes = append(p.volumes, f.newVolume("fast", l.log))
		}
		f.pods = append(f.pods, p)
	}
	f.awaitWhole("the first start")
	for _, p := range f.pods {
		if l.size > 1 {
			p.state = l.laterState
		}
	}
	return f
}

func (f *fleet) newVolume(folder string, kind storage) *volume {
	v := &volume{folder: folder, path: noMount, source: noMount}
	if kind != onRoot {
		f.provision(v, kind != onFolder)
	}
	return v
}

// subfolder returns the path of --data-dir in its volume.
func (l layout) subfolder() string {
	if l.level == atParent {
		return "/data"
	}
	return ""
}

// prepareContainer sets the flags and the mounts of the pod's next command.
func (f *fleet) prepareContainer(p *pod) {
	data := p.volumes[0]
	log := p.volumes[len(p.volumes)-1]
	dataDir := data.folder + f.subfolder()
	log.mountPoint = log.folder
	data.mountPoint = data.folder
	if f.level == atMember {
		data.mountPoint += "/member"
	}
	if f.log == onSubdisk {
		log.mountPoint = filepath.Join(dataDir, log.folder)
	}
	p.dataDir = filepath.Join(p.root, dataDir)
	if f.log == belowData {
		p.walDir = filepath.Join(p.dataDir, "wal")
	} else if f.log != inData {
		p.walDir = filepath.Join(p.root, log.mountPoint, "wal")
	}
	p.launcher = containerLauncher(p.root, f.rootSource(), p.volumes)
}

// hostDirs returns the host's paths of --data-dir, or of member/ if that is the volume, and of a --wal-dir outside it.
func (f *fleet) hostDirs(p *pod) []string {
	dirs := []string{p.volumes[0].path + f.subfolder()}
	if f.log != inData && f.log != belowData {
		dirs = append(dirs, p.volumes[len(p.volumes)-1].path+"/wal")
	}
	return dirs
}

// logDir returns the host's path of the raft log that the flags name.
func (f *fleet) logDir(p *pod) string {
	dirs := f.hostDirs(p)
	switch {
	case f.log == belowData:
		return dirs[0] + "/wal"
	case f.log != inData:
		return dirs[1]
	case f.level == atMember:
		return dirs[0] + "/raft"
	}
	return dirs[0] + "/member/raft"
}

func (f *fleet) launch(p *pod) {
	f.prepareContainer(p)
	for _, v := range p.volumes {
		v.mounted = v.source
	}
	f.start(p.host)
	p.isJudged = false
	p.checkedBytes = 0
	p.namedCommand = ""
	p.startedAt = clock.Real{}.Now()
}

// halt ends containers with site.stop or site.kill. The supervisor starts the next ones at its next look.
func (f *fleet) halt(how func(...*host), some ...*pod) {
	for _, p := range some {
		f.judgeExit(p)
		how(p.host)
		f.checkAdvice(p)
		p.isJudged = true
		p.startedAt = time.Time{}
	}
}

// judgeExit checks a container that has exited by itself.
func (f *fleet) judgeExit(p *pod) {
	if p.process == nil || p.isRunning() || p.isJudged {
		return
	}
	p.isJudged = true
	p.failures++
	f.checkAdvice(p)
	require.True(f.t, p.lacksVolume() || p.hasLostFiles || p.hasFullDisk, "%s exits although its files are intact", p.name)
	require.False(f.t, p.process.Cmd.ProcessState.Success(), "%s exits without an error, so systemd would not restart it", p.name)
	p.namedCommand = regexp.MustCompile(repairCommand).FindString(p.complaints())
}

// checkAdvice reads the new lines of the last container's log. No sequence needs a destructive step.
func (f *fleet) checkAdvice(p *pod) {
	log, err := os.ReadFile(p.logPath)
	require.NoError(f.t, err)
	log = log[p.checkedBytes : bytes.LastIndexByte(log, '\n')+1]
	p.checkedBytes += len(log)
	needless := clusterAdvice + "|" + memberAdvice
	if p.lacksVolume() || p.hasLostFiles {
		if f.mayLookLost {
			return
		}
		needless = clusterAdvice
	}
	pattern := regexp.MustCompile(needless)
	for line := range strings.Lines(string(log)) {
		// A line about a peer may quote the advice for that peer.
		isOwn := isComplaint(line) && !strings.Contains(line, `"peer":`)
		if isOwn && !assert.False(f.t, pattern.MatchString(line), "%s advises a needless destructive step: %s", p.name, line) {
			return
		}
	}
}

// look restarts the containers that have exited, perhaps saves a snapshot, and checks the members that serve. It returns
// their keys.
func (f *fleet) look() map[*host][]string {
	for _, p := range f.pods {
		f.judgeExit(p)
		f.maybePermit(p)
		if p.isWanted && (p.process == nil || p.isJudged) && (clock.Real{}).Since(p.startedAt) > restartInterval {
			f.launch(p)
		}
	}
	serving := f.serving()
	for _, p := range f.pods {
		if keys, ok := serving[p.host]; ok {
			require.Empty(f.t, without(f.acked, keys), "%s serves without these acknowledged writes", p.name)
			require.False(f.t, p.lacksVolume() && !f.mayLookReplaced, "%s serves without its volume, so a rollout would go on", p.name)
		}
	}
	if p := pick(f.snapshots, f.pods...); f.snapshots.IntN(4) == 0 && p.isRunning() {
		_, _ = f.snapshot(p, serving[p.host]) // A member in trouble may refuse.
	}
	return serving
}

// maybePermit runs the command that a member has named, unless a volume is missing by mistake.
func (f *fleet) maybePermit(p *pod) {
	if p.namedCommand == "" || p.lacksVolume() {
		return
	}
	// Without root all disks are temporary, so each new one needs the command.
	require.True(f.t, p.mayNeedPermit || !hasRealDisks(), "%s needs a person, although it is known to belong where it is", p.name)
	if !p.hasPermit && f.permitRepair(p.host, f.fullest(), p.namedCommand) {
		p.hasPermit = true
		p.namedCommand = ""
		f.permits++
	}
}

// await supervises the members until ok returns true.
func (f *fleet) await(complaint string, ok func(serving map[*host][]string) bool) {
	f.t.Helper()
	require.True(f.t, within(hangTimeout, func() bool { return ok(f.look()) }), complaint)
}

// superviseFor lets time pass. No check depends on how much.
func (f *fleet) superviseFor(d time.Duration) {
	within(d, func() bool {
		f.look()
		return false
	})
}

// awaitWhole waits until all members serve, and have taken a write. That ends all excuses.
func (f *fleet) awaitWhole(after string) {
	f.t.Helper()
	before := len(f.acked)
	f.await("a member does not serve after: "+after, func(serving map[*host][]string) bool {
		if len(serving) == len(f.pods) && len(f.acked) == before {
			f.write()
			return false
		}
		return len(serving) == len(f.pods)
	})
	for _, p := range f.pods {
		f.checkAdvice(p)
		for _, v := range p.volumes {
			// The member may have taken a stand-in for a new volume.
			v.path = v.mounted
			v.source = v.mounted
		}
		p.hasLostFiles = false
		p.hasFullDisk = false
		p.mayNeedPermit = false
		p.hasPermit = false
	}
	f.mayLookLost = false
	f.mayLookReplaced = false
}

// snapshot returns a snapshot of a member, and requires that it is whole and has the given keys.
func (f *fleet) snapshot(p *pod, keys []string) (file []byte, err error) {
	err = f.call(p.host, func(ctx context.Context, c *clientv3.Client) error {
		if _, err := server.Fetch(ctx, nil, p.client+"/version"); err != nil {
			return err // The client would wait for the listener.
		}
		stream, err := c.SnapshotWithVersion(ctx)
		if err != nil {
			return err
		}
		file, err = io.ReadAll(stream.Snapshot)
		return err
	})
	if err != nil {
		return nil, err
	}
	require.Greater(f.t, len(file), sha256.Size)
	sum := sha256.Sum256(file[:len(file)-sha256.Size])
	require.True(f.t, bytes.HasSuffix(file, sum[:]), "a snapshot of %s has a wrong checksum", p.name)
	require.Empty(f.t, without(keys, keysIn(file, keys)), "a snapshot of %s lacks these writes", p.name)
	return file, nil
}

// keysIn returns those of the keys whose value is in a snapshot.
func keysIn(file []byte, keys []string) []string {
	return slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return !bytes.Contains(file, []byte(key+key+"/")) })
}
