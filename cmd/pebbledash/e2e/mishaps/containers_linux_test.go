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
	onDisk   storage = "disk"   // a whole file system
	onFolder storage = "folder" // a folder of a local provisioner
	// These two are only for the log.
	besideData storage = "beside the data" // --wal-dir is on the data's volume
	inData     storage = "none"            // there is no --wal-dir
)

// A layout describes the containers of all members.
type layout struct {
	size      int
	data, log storage
	// subfolder is the path of --data-dir in its volume. It is empty with kubeadm, and not with the chart.
	subfolder string
	// hasMemoryRoot makes the container's root a tmpfs, and not a folder of the host's disk.
	hasMemoryRoot bool
	// laterState is --initial-cluster-state once the cluster runs.
	laterState string
}

func (l layout) String() string {
	return fmt.Sprintf("members=%d data=%s%s wal-dir=%s memory-root=%t state=%s", l.size, l.data, l.subfolder, l.log, l.hasMemoryRoot, l.laterState)
}

func (l layout) hasLogVolume() bool { return l.log == onDisk || l.log == onFolder }

func pick[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

func drawLayout(rng *rand.Rand) layout {
	l := layout{
		size: pick(rng, 1, 3, 3, 3), data: pick(rng, onDisk, onDisk, onFolder), log: pick(rng, onDisk, onDisk, onFolder, besideData, inData, inData),
		subfolder: pick(rng, "", "/data"), hasMemoryRoot: pick(rng, true, false), laterState: pick(rng, "new", "existing"),
	}
	if l.log == besideData {
		l.subfolder = "/data"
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
	for range 2 + rng.IntN(2) {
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
		{size: 3, data: onDisk, log: onDisk, hasMemoryRoot: true, laterState: "new"},
		{size: 3, data: onFolder, log: inData, subfolder: "/data", hasMemoryRoot: true, laterState: "existing"},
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

func skipWithoutNamespace(t *testing.T) {
	t.Helper()
	if os.Getenv(disksEnvVar) == "" {
		t.Skip("needs root or user namespaces")
	}
}
