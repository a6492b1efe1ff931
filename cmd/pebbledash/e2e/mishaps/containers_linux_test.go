package mishaps

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"testing"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// A storage says where a member keeps its data or its raft log.
type storage string

const (
	onDisk   storage = "disk"      // a whole file system
	onFolder storage = "folder"    // a folder of a local provisioner
	onRoot   storage = "no volume" // the container's own file system
	// These are only for the log.
	besideData storage = "beside the data"     // --wal-dir is on the data's volume
	belowData  storage = "below the data"      // --wal-dir is a plain folder of --data-dir
	onSubdisk  storage = "disk below the data" // --wal-dir is on a disk that is mounted in --data-dir
	inData     storage = "none"                // there is no --wal-dir
)

// A level says where the volume of the data is mounted.
type level string

const (
	atDataDir level = "data-dir" // as with kubeadm
	atParent  level = "parent"   // as with the chart
	atMember  level = "member"
)

// A layout describes the containers of all members.
type layout struct {
	size      int
	data, log storage
	level     level
	// fileSystem is the type of the disks.
	fileSystem string
	// root is the container's root: memoryMount, overlayMount or folderMount.
	root string
	// laterState is --initial-cluster-state once the cluster runs.
	laterState string
}

func (l layout) String() string {
	return fmt.Sprintf("members=%d data=%q level=%s wal-dir=%q fs=%s root=%s state=%s", l.size, l.data, l.level, l.log, l.fileSystem, l.root, l.laterState)
}

func (l layout) hasLogVolume() bool {
	return slices.Contains([]storage{onDisk, onFolder, onRoot, onSubdisk}, l.log)
}

func (l layout) lacksVolume() bool { return l.data == onRoot || l.log == onRoot }

// hasMountInDataDir is set if --data-dir can be neither emptied nor restored into.
func (l layout) hasMountInDataDir() bool { return l.level == atMember || l.log == onSubdisk }

func pick[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

func drawLayout(rng *rand.Rand) layout {
	l := layout{
		size: pick(rng, 1, 3, 3, 3), data: pick(rng, onDisk, onDisk, onDisk, onDisk, onFolder, onFolder, onFolder, onRoot),
		log:   pick(rng, onDisk, onDisk, onFolder, onRoot, besideData, belowData, onSubdisk, inData, inData, inData),
		level: pick(rng, atDataDir, atParent, atMember), fileSystem: pick(rng, "ext4", "ext4", "ext4", "xfs", "btrfs", "btrfs", "exfat"),
		root: pick(rng, memoryMount, overlayMount, folderMount), laterState: pick(rng, "new", "existing"),
	}
	switch {
	case l.log == besideData:
		l.level = atParent
	case l.log == belowData && l.level == atMember:
		l.level = atDataDir
	}
	if l.lacksVolume() {
		l.size = 3 // An only member would lose its data, as with etcd.
		l.root = pick(rng, memoryMount, overlayMount)
	}
	return l
}

// drawIncidents returns at most three incidents, because a member refuses a fourth repair within a day.
func drawIncidents(rng *rand.Rand, l layout) (kinds []string) {
	var lots []string
	for _, kind := range slices.Sorted(maps.Keys(incidents)) {
		if incidents[kind].fits(l) {
			lots = append(lots, slices.Repeat([]string{kind}, incidents[kind].weight)...)
		}
	}
	if l.lacksVolume() {
		kinds = append(kinds, firstVolumes)
	}
	for count := 2 + rng.IntN(2); len(kinds) < count; {
		kinds = append(kinds, pick(rng, lots...))
	}
	return kinds
}

func TestContainers(t *testing.T) {
	t.Parallel()
	program := server.PebbledashOnly(t)
	first := seeds.First()
	for seed := first; seed < first+uint64(*sequences); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			t.Logf("PEBBLEDASH_SEED=%d make mishaps SEQUENCES=1 MISHAPS=TestContainers", seed)
			rng := rand.New(rand.NewPCG(seed, 1))
			l := drawLayout(rng)
			kinds := drawIncidents(rng, l)
			t.Logf("%v %q", l, kinds)
			f := newFleet(t, program, l, rng.Uint64())
			f.requireLogsInPlace()
			for _, kind := range kinds {
				incidents[kind].happen(f, rand.New(rand.NewPCG(rng.Uint64(), 0)))
				f.awaitWhole(kind)
			}
		})
	}
}

// The seeds of a short run might not draw this.
func TestReplaceAllVolumesInTurn(t *testing.T) {
	t.Parallel()
	program := server.PebbledashOnly(t)
	for _, l := range []layout{
		{size: 3, data: onDisk, log: onDisk, level: atDataDir, root: memoryMount, laterState: "new"},
		{size: 3, data: onFolder, log: inData, level: atParent, root: memoryMount, laterState: "existing"},
	} {
		t.Run(string(l.data), func(t *testing.T) {
			t.Parallel()
			f := newFleet(t, program, l, 1)
			for _, p := range f.pods {
				f.replace(p, p.volumes, f.stop)
			}
		})
	}
}

// The seeds of a short run might not draw these.
func TestIncidents(t *testing.T) {
	t.Parallel()
	program := server.PebbledashOnly(t)
	for kind, l := range map[string]layout{
		firstVolumes:         {data: onDisk, log: onRoot},
		"lost volume":        {data: onDisk, log: inData, fileSystem: "btrfs"},
		"other class":        {data: onDisk, log: onSubdisk},
		"uncovered leftover": {data: onFolder, log: belowData},
		"copied log":         {data: onDisk, log: inData},
		"restore beside one": {data: onDisk, log: inData},
	} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			l.size = 3
			l.level = atDataDir
			l.root = overlayMount
			l.laterState = "new"
			f := newFleet(t, program, l, 1)
			f.requireLogsInPlace()
			incidents[kind].happen(f, rand.New(rand.NewPCG(seeds.First(), 0)))
			f.awaitWhole(kind)
		})
	}
}

func skipWithoutNamespace(t *testing.T) {
	t.Helper()
	if os.Getenv(disksEnvVar) == "" {
		t.Skip("needs root or user namespaces")
	}
}
