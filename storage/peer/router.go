package peer

import (
	"bytes"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// maxMissedPulses is the number of pulse intervals after which a silent link counts as cut.
const maxMissedPulses = 3

// router finds detours: paths to the members to which this member has no working link.
//
// A link works while pulses cross it in both directions. Each pulse lists the sender's paths, and the receiver extends
// them by itself.
type router struct {
	t *Transport
	// process is a random name of this process. It tells the other end of a detour when this member has restarted.
	process string
	// detours maps a member to its detour. The map is copy-on-write, under mu.
	detours atomic.Pointer[map[uint64]path]

	// mu guards the fields below. outbox.mu may be taken while it is held.
	mu sync.Mutex
	// ticks counts the pulse intervals. Unlike the time, it stands still while this process is paused.
	ticks uint64
	// neighbors holds the last pulse of each member whose pulses arrive.
	neighbors map[uint64]neighbor
	// pulsedAt holds the time of the last pulse to each member.
	pulsedAt map[uint64]time.Time
	// distant holds the members whose signs of life arrive over a detour.
	distant map[uint64]distantMember
	// paths holds the best path to each reachable member, ordered by the member's ID.
	paths []path
}

type neighbor struct {
	pulse
	encoded []byte
	heardAt uint64
}

type distantMember struct {
	process string
	heardAt uint64
}

// detour returns the path to a member, or nil if messages should take the direct link.
func (r *router) detour(to uint64) path { return (*r.detours.Load())[to] }

// tick is called once in each pulse interval.
func (r *router) tick() {
	r.mu.Lock()
	r.ticks++
	maps.DeleteFunc(r.neighbors, func(_ uint64, n neighbor) bool { return r.ticks-n.heardAt >= maxMissedPulses })
	maps.DeleteFunc(r.distant, func(_ uint64, d distantMember) bool { return r.ticks-d.heardAt >= maxMissedPulses })
	r.updateLocked()
	maps.DeleteFunc(r.pulsedAt, func(_ uint64, at time.Time) bool { return r.t.clock.Since(at) >= r.t.cfg.PulseInterval*3/4 })
	for id := range *r.t.peers.Load() {
		if _, isRecent := r.pulsedAt[id]; !isRecent {
			r.sendPulseLocked(id)
		}
	}
	r.mu.Unlock()
	// For a few intervals after a member has died, the others offer each other outdated paths to it. So only a message
	// that has travelled a detour proves that the detour works.
	for _, p := range *r.detours.Load() {
		r.t.enqueue(p[1], relayed(p, record{kind: recordPulse, payload: []byte(r.process)}), controlLane, true)
	}
}

// controlOpened is called when a control connection to a member has been opened.
func (r *router) controlOpened(to uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	// The member's pulse may have come first. The link then works from now on, and a detour would be a needless risk.
	r.updateLocked()
	r.sendPulseLocked(to)
}

// controlOutbox returns the send queue of the control connection to a member, or nil.
func (r *router) controlOutbox(to uint64) *outbox {
	if s := r.t.session(to); s != nil {
		if control := s.control.Load(); control != nil {
			return control.out
		}
	}
	return nil
}

// offerPulse adds a pulse to a frame that is about to be sent, unless the member has just had one.
func (r *router) offerPulse(to uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.t.clock.Since(r.pulsedAt[to]) >= r.t.cfg.PulseInterval/4 {
		r.sendPulseLocked(to)
	}
}

func (r *router) sendPulseLocked(to uint64) {
	if out := r.controlOutbox(to); out != nil {
		r.pulsedAt[to] = r.t.clock.Now()
		_, hears := r.neighbors[to]
		_ = out.push(record{kind: recordPulse, payload: pulse{hears, r.paths}.encode()}, false)
	}
}

func (r *router) receivePulse(from uint64, encoded []byte) error {
	p, err := decodePulse(from, encoded)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	last, wasHeard := r.neighbors[from]
	r.neighbors[from] = neighbor{p, encoded, r.ticks}
	if !bytes.Equal(last.encoded, encoded) {
		r.updateLocked()
	}
	if !wasHeard {
		r.sendPulseLocked(from)
	}
	return nil
}

// updateLocked chooses the shortest path to each member. IDs break ties, so that the choice is stable.
func (r *router) updateLocked() {
	self := r.t.cfg.MemberID
	best := map[uint64]path{}
	offer := func(p path) {
		old, ok := best[p.receiver()]
		if (!ok && len(best) < maxPeers) || len(p) < len(old) || (len(p) == len(old) && slices.Compare(p, old) < 0) {
			best[p.receiver()] = p
		}
	}
	for id, n := range r.neighbors {
		if !n.hearsReceiver || r.controlOutbox(id) == nil {
			continue
		}
		offer(path{self, id})
		for _, p := range n.paths {
			if len(p) < maxPathMembers && !slices.Contains(p, self) {
				offer(append(path{self}, p...))
			}
		}
	}
	r.paths = r.paths[:0]
	for _, id := range slices.Sorted(maps.Keys(best)) {
		r.paths = append(r.paths, best[id])
	}
	maps.DeleteFunc(best, func(_ uint64, p path) bool { return len(p) == 2 })
	r.detours.Store(&best)
}

// heardOverDetour records a member's sign of life.
func (r *router) heardOverDetour(from uint64, process string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.detour(from) != nil {
		r.distant[from] = distantMember{process, r.ticks}
	}
}

// distantProcess returns the name of a member's process if a detour to the member is in use and works, or else "".
func (r *router) distantProcess(id uint64) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.detour(id) == nil {
		return ""
	}
	return r.distant[id].process
}
