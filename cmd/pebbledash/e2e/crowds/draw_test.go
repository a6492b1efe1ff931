//go:build linux

package crowds

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/rows"
)

// An exclusion is a combination that no draw has, because the product cannot hold it. docs/overload.md must state it.
type exclusion struct {
	name    string
	reason  string
	matches func(*draw) bool
}

// exclusions lists the combinations that are left out. A new one changes only the draws that it matches.
var exclusions = []exclusion{}

// A draw is one generated case. Its first member is the leader when the crowds arrive.
type draw struct {
	seed      uint64
	members   []memberDisks
	memoryMiB int
	isTLS     bool
	flags     []string
	crowds    []crowd
	// compactionInterval is 0 without compactions. Each compaction keeps the changes of one interval.
	compactionInterval time.Duration
	secretBytes        int
	length             time.Duration
	// store is the zero value unless the crowds send rows.
	store rows.Store
	// leftOut holds the exclusions that have matched earlier attempts with this seed.
	leftOut []exclusion
}

// memberDisks describes the disks of a member.
type memberDisks struct {
	data diskPlan
	// log is nil if the log is on the data disk.
	log *diskPlan
}

func (m memberDisks) all() []diskPlan {
	if m.log == nil {
		return []diskPlan{m.data}
	}
	return []diskPlan{m.data, *m.log}
}

// A diskPlan describes the behaviour of a disk while the crowds run.
type diskPlan struct {
	// megabytesPerSecond is 0 for a quick disk.
	megabytesPerSecond int
	// hangFrom counts from the beginning of the draw.
	hangFrom time.Duration
	// hangDuration is 0 if the disk never hangs.
	hangDuration time.Duration
}

type crowdKind string

const (
	writers   crowdKind = "writers"
	watchers  crowdKind = "watchers"
	listers   crowdKind = "listers"
	snapshots crowdKind = "readers of snapshots"
	// callers send a row of the wide benchmark.
	callers crowdKind = "callers"
)

// A crowd is a number of clients that all do the same.
type crowd struct {
	kind    crowdKind
	clients int
	// clientsPerConnection is 1 with JSON.
	clientsPerConnection int
	// members holds the indexes of the members over which the connections are spread.
	members []int
	prefix  string
	// arrival counts from the beginning of the draw.
	arrival time.Duration
	// patience is the time after which a client ends its call, and makes another.
	patience time.Duration
	// valueBytes is the size of the values that writers write, or that are stored for the other kinds.
	valueBytes int
	// storedValues is the number of values that are written before the draw begins. Watchers have missed them.
	storedValues int
	// pace applies to all kinds but writers.
	pace readingPace
	// isTxn makes writers send transactions instead of puts.
	isTxn bool
	// isStreamed makes listers call RangeStream instead of Range.
	isStreamed bool
	isJSON     bool
	prevKV     bool
	// row is set for callers.
	row *rows.Row
}

type readingPace string

const (
	readsQuickly readingPace = "read quickly"
	readsSlowly  readingPace = "read 64 KiB a second"
	readsNothing readingPace = "read nothing"
)

// waitingPatience is the patience of a client that waits for its answer. It is kube-apiserver's timeout.
const waitingPatience = time.Minute

// newDraw returns the draw of a seed. It draws again while one of the given exclusions matches.
func newDraw(seed uint64, excluded []exclusion) *draw {
	random := rand.New(rand.NewPCG(seed, 0x6372_6f77_6473))
	var leftOut []exclusion
	for {
		d := drawOnce(random, lengthOf(seed))
		at := slices.IndexFunc(excluded, func(e exclusion) bool { return e.matches(d) })
		if at < 0 {
			d.seed = seed
			d.leftOut = leftOut
			return d
		}
		leftOut = append(leftOut, excluded[at])
	}
}

// pick returns one of the choices. A choice that is repeated is more likely.
func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

func oneIn(random *rand.Rand, n int) bool { return random.IntN(n) == 0 }

func pickSeconds(random *rand.Rand, choices ...time.Duration) time.Duration {
	return pick(random, choices...) * time.Second
}

// lengthOf gives any 20 consecutive seeds the same lengths. Chance could leave a sample without the rare long ones.
func lengthOf(seed uint64) time.Duration {
	seconds := [...]time.Duration{20, 30, 20, 45, 30, 20, 120, 30, 20, 60, 30, 20, 45, 30, 20, 240, 30, 20, 60, 45}
	return seconds[seed%uint64(len(seconds))] * time.Second
}

func drawOnce(random *rand.Rand, length time.Duration) *draw {
	d := &draw{
		members:     make([]memberDisks, pick(random, 1, 1, 3, 3, 5)),
		memoryMiB:   pick(random, 256, 256, 384, 512, 512, 768, 1024),
		isTLS:       oneIn(random, 3),
		secretBytes: pick(random, 2000, 70_000, 200_000, 200_000),
		length:      length,
	}
	if !oneIn(random, 4) || d.isLong() {
		// The first compaction that frees the crowds' writes comes after two intervals.
		d.compactionInterval = min(pickSeconds(random, 15, 30, 60), max(d.length/4, 8*time.Second).Truncate(time.Second))
	}
	d.drawFlags(random)
	d.drawDisks(random)
	// Nearly every draw has writers, because only they load the disks.
	d.crowds = []crowd{d.drawCrowd(random, pick(random, writers, writers, writers, writers, writers, watchers))}
	for range pick(random, 1, 2) {
		kind := pick(random, writers, writers, watchers, watchers, watchers, listers, listers, snapshots)
		d.crowds = append(d.crowds, d.drawCrowd(random, kind))
	}
	if d.isLong() {
		d.crowds[0] = d.drawLastingStorm(random)
	}
	return d
}

// isLong reports whether the draw lasts long enough to run up a debt of flushes, LSM compactions and history. Such draws
// are few, so each has compactions, slow disks, and a storm that keeps those busy.
func (d *draw) isLong() bool { return d.length >= 2*time.Minute }

func (d *draw) drawLastingStorm(random *rand.Rand) crowd {
	c := d.drawCrowd(random, writers)
	c.clients = 200
	c.valueBytes = pick(random, 60_000, 100_000, 100_000, 1_000_000)
	c.patience = waitingPatience
	return c
}

func (d *draw) drawFlags(random *rand.Rand) {
	maybeAdd := func(n int, flag string, values ...string) {
		if oneIn(random, n) {
			d.flags = append(d.flags, flag+"="+pick(random, values...))
		}
	}
	maybeAdd(3, "--max-mutating-requests-inflight", "0", "0", "200", "2000")
	maybeAdd(6, "--max-requests-inflight", "0", "100", "4000")
	maybeAdd(10, "--max-concurrent-streams", "100", "1000")
	maybeAdd(10, "--watch-cache", "false")
	if d.memoryMiB >= 768 {
		maybeAdd(3, "--memtable-mib", "32")
	}
	if oneIn(random, 5) {
		d.flags = append(d.flags, "--history=false")
	} else {
		maybeAdd(4, "--history-max-bytes", "64Mi", "256Mi")
	}
}

// drawDisks gives most members the same kind of disks, as a real cluster has. If those hang, they hang together.
func (d *draw) drawDisks(random *rand.Rand) {
	hasLogDisks := oneIn(random, 2) && (!d.isLong() || oneIn(random, 2))
	drawMember := func(hangsOneIn int) memberDisks {
		m := memberDisks{data: d.drawDisk(random, hangsOneIn)}
		if hasLogDisks {
			m.log = new(d.drawDisk(random, hangsOneIn))
		}
		return m
	}
	usual := drawMember(6)
	for i := range d.members {
		d.members[i] = usual
		if len(d.members) > 1 && oneIn(random, 4) {
			d.members[i] = drawMember(2)
		}
	}
}

func (d *draw) drawDisk(random *rand.Rand, hangsOneIn int) diskPlan {
	p := diskPlan{megabytesPerSecond: pick(random, 0, 0, 0, 20, 10, 10, 5, 5, 5, 2)}
	if d.isLong() {
		p.megabytesPerSecond = pick(random, 5, 5, 10)
	}
	if oneIn(random, hangsOneIn) {
		p.hangDuration = min(pickSeconds(random, 3, 10, 20, 40), d.length*2/3).Truncate(time.Second)
		p.hangFrom = time.Duration(1+random.Int64N(int64((d.length-p.hangDuration)/time.Second))) * time.Second
	}
	return p
}

func (d *draw) drawCrowd(random *rand.Rand, kind crowdKind) crowd {
	c := crowd{
		kind:    kind,
		members: d.drawTargets(random),
		// The custom resource and ConfigMaps are in core, with the bystander's Secret. The others have their own groups.
		prefix:  "/registry/" + pick(random, "example.com/reports", "example.com/reports", "configmaps", "pods", "events") + "/",
		arrival: pickSeconds(random, 0, 0, 2, 5),
	}
	switch kind {
	case writers:
		c.drawWriters(random)
	case watchers:
		c.drawWatchers(random)
	case listers:
		c.drawListers(random)
	case snapshots:
		c.clients = pick(random, 2, 10, 50)
		c.clientsPerConnection = 1
		c.valueBytes = 100_000
		c.storedValues = 300
		c.drawReading(random)
	case callers: // newRowsDraw draws them.
	}
	if c.isJSON {
		c.clientsPerConnection = 1
	}
	return c
}

// drawTargets returns all members, the leader, all followers, or any one member.
func (d *draw) drawTargets(random *rand.Rand) []int {
	all := make([]int, len(d.members))
	for i := range all {
		all[i] = i
	}
	if len(all) == 1 {
		return all
	}
	return pick(random, all, all, all[:1], all[1:], []int{pick(random, all...)})
}

func (c *crowd) drawWriters(random *rand.Rand) {
	c.valueBytes = pick(random, 1000, 10_000, 60_000, 60_000, 100_000, 100_000, 300_000, 1_000_000, 1_000_000, 1_000_000)
	// The largest crowd of each size offers more than a member's memory, or thousands of requests.
	switch {
	case c.valueBytes <= 10_000:
		c.clients = pick(random, 200, 2000, 8000)
	case c.valueBytes <= 60_000:
		c.clients = pick(random, 200, 3000, 12_000)
	case c.valueBytes <= 300_000:
		c.clients = pick(random, 50, 200, 200, 2000)
	default:
		c.clients = pick(random, 20, 200, 600, 900)
	}
	c.clientsPerConnection = pick(random, 30, 300, 300)
	c.patience = pick(random, waitingPatience, waitingPatience, waitingPatience, time.Second, 3*time.Second)
	c.isTxn = oneIn(random, 2)
}

func (c *crowd) drawWatchers(random *rand.Rand) {
	c.isJSON = oneIn(random, 3)
	c.prevKV = oneIn(random, 2)
	c.clients = pick(random, 200, 1500, 4000, 4000)
	if c.isJSON {
		c.clients = pick(random, 100, 800, 1500)
	}
	c.clientsPerConnection = pick(random, 10, 100)
	c.valueBytes = pick(random, 2000, 30_000, 500_000, 500_000, 1_000_000)
	// The larger amounts exceed the events that a member keeps in memory.
	c.storedValues = min(pick[int](random, 0, 4e6, 40e6, 80e6, 80e6)/c.valueBytes, 5000)
	c.drawReading(random)
}

func (c *crowd) drawListers(random *rand.Rand) {
	c.isJSON = oneIn(random, 4)
	c.isStreamed = !c.isJSON && oneIn(random, 3)
	c.clients = pick(random, 10, 100, 500)
	c.clientsPerConnection = pick(random, 1, 10, 100)
	c.valueBytes = pick(random, 2000, 10_000, 500_000)
	c.storedValues = min(pick[int](random, 3e6, 20e6, 60e6)/c.valueBytes, 10_000)
	c.drawReading(random)
}

func (c *crowd) drawReading(random *rand.Rand) {
	c.pace = pick(random, readsQuickly, readsSlowly, readsNothing)
	c.patience = pick(random, waitingPatience, waitingPatience, 10*time.Second)
}
