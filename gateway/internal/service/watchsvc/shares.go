package watchsvc

import (
	"cmp"
	"container/heap"
	"context"
	"net"
	"slices"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/loopback"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
)

// Streams and watches take memory even while they are idle. Together they may have a half of the member's memory. Each
// step of [memory.Pressure] halves that room. The first bound needs no measurement, so it also stops a sudden burst.
//
// Beyond the room, a new stream or watch displaces streams of a client that has more than twice as much. If there is no
// such client, the same applies to the connections of its own client. If there is none either, it is refused. A client
// that has little is neither refused nor displaced.

// These are the measured sizes of idle streams and watches. They reserve nothing for events.
const (
	grpcStreamBytes = 12 << 10
	// loopbackStreamBytes is for the watches of locks and elections. It includes the call that waits.
	loopbackStreamBytes = 16 << 10
	// jsonStreamBytes includes the HTTP connection, and both ends of the loopback call.
	jsonStreamBytes = 64 << 10
	// watchBytes does not include the watch's keys.
	watchBytes = 384
)

// littleBytes is the share up to which a client is neither refused nor displaced.
const littleBytes = 256 << 10

// These errors have the code with which etcd's clients try again, and resume their watches.
var (
	errTooManyStreams = status.Error(codes.Unavailable, "pebbledash: too many watch streams for this member's memory; try again")
	errDisplaced      = status.Error(codes.Unavailable, "pebbledash: this client has the most watches, and others need the memory; try again")
)

func streamBytes(ctx context.Context) int {
	switch {
	case transport.Serves(ctx):
		return grpcStreamBytes
	case loopback.IsUntrusted(ctx):
		return jsonStreamBytes
	}
	return loopbackStreamBytes
}

// A client is the origin of a call.
type client struct {
	// name is the common name of the certificate, or else the address without the port, as in gateway/admission.
	name string
	// connection is the whole address. JSON calls have no port, so those from one address count as one connection.
	connection string
}

func clientOf(ctx context.Context) (c client) {
	p, ok := peer.FromContext(ctx)
	if !ok || p.Addr == nil {
		return c
	}
	c.connection = p.Addr.String()
	c.name = c.connection
	if host, _, err := net.SplitHostPort(c.connection); err == nil {
		c.name = host
	}
	if t, ok := p.AuthInfo.(credentials.TLSInfo); ok && len(t.State.PeerCertificates) > 0 {
		c.name = cmp.Or(t.State.PeerCertificates[0].Subject.CommonName, c.name)
	}
	return c
}

// shares divides the room for streams and watches among clients.
type shares struct {
	budget *memory.Budget
	// onExcess is called when the streams have more than critical pressure would allow. It must not block.
	onExcess func()

	// mu guards the fields below, and all holders. Only the locks of contexts are taken while it is held.
	mu sync.Mutex
	// all is the root of a tree. Its children are the clients, theirs are connections, and theirs are streams.
	all holder
	// lastSerial is the serial number of the newest holder.
	lastSerial int64
}

// A share is the memory of one stream and its watches.
type share struct {
	shares *shares
	stream *holder
}

func (s *shares) roomBytes(p memory.Pressure) int64 { return 2 * int64(s.budget.TotalBytes()) >> p }

// open admits a stream, or returns nil. end is called if the stream is displaced, and must not block.
func (s *shares) open(ctx context.Context, bytes int, end func()) *share {
	from := clientOf(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	stream := s.addLocked(s.findLocked(s.findLocked(&s.all, from.name), from.connection))
	stream.end = end
	if !s.growLocked(stream, int64(bytes)) {
		stream.remove()
		return nil
	}
	return &share{s, stream}
}

// findLocked returns the child with the given name, and creates it if needed.
func (s *shares) findLocked(parent *holder, name string) *holder {
	h := parent.byName[name]
	if h == nil {
		h = s.addLocked(parent)
		h.name = name
		if parent.byName == nil {
			parent.byName = map[string]*holder{}
		}
		parent.byName[name] = h
	}
	return h
}

func (s *shares) addLocked(parent *holder) *holder {
	s.lastSerial++
	h := &holder{parent: parent, serial: s.lastSerial}
	heap.Push(&parent.children, h)
	return h
}

// growLocked adds bytes to a stream, and reports whether it could.
func (s *shares) growLocked(stream *holder, bytes int64) bool {
	// Displace only as much as is added. If the room has shrunk, the others keep what they have.
	maxBytes := max(s.roomBytes(s.budget.Pressure()), s.all.bytes)
	stream.add(bytes)
	connection := stream.parent
	for s.all.bytes > maxBytes {
		rival := connection.parent.rival()
		if rival == nil || rival.bytes <= littleBytes {
			if connection.parent.bytes <= littleBytes {
				break
			}
			rival = connection.rival()
		}
		if rival == nil {
			stream.add(-bytes)
			return false
		}
		rival.endLargestStream()
	}
	if s.hasExcessLocked() {
		s.onExcess()
	}
	return true
}

func (s *shares) hasExcessLocked() bool { return s.all.bytes > s.roomBytes(memory.PressureCritical) }

// shedShare is the part of all streams' memory that one call of shed frees. The collector needs time to follow.
const shedShare = 8

// shed ends some streams of the clients that have the most, if the pressure is high or critical. It reports whether streams
// remain that it might end later.
func (s *shares) shed() (hasExcess bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	keptBytes := s.all.bytes
	switch s.budget.Pressure() {
	case memory.PressureHigh:
		// Idle streams must not keep the pressure high for good.
		if len(s.all.children) > 0 && s.all.children[0].bytes > littleBytes {
			keptBytes = s.roomBytes(memory.PressureSome)
		}
	case memory.PressureCritical:
		keptBytes = s.roomBytes(memory.PressureCritical)
	case memory.PressureNone, memory.PressureSome:
	}
	for target := max(s.all.bytes-s.all.bytes/shedShare, keptBytes); s.all.bytes > target; {
		s.all.endLargestStream()
	}
	return s.hasExcessLocked()
}

// grow admits a watch of the given size, and reports whether it could.
func (sh *share) grow(bytes int) bool {
	sh.shares.mu.Lock()
	defer sh.shares.mu.Unlock()
	return sh.stream.parent != nil && sh.shares.growLocked(sh.stream, int64(bytes))
}

// isModest reports whether the stream's client has little, or whether the stream could displace others.
func (sh *share) isModest() bool {
	sh.shares.mu.Lock()
	defer sh.shares.mu.Unlock()
	c := sh.stream.parent
	return c != nil && (c.parent.bytes <= littleBytes || c.parent.rival() != nil || c.rival() != nil)
}

func (sh *share) shrink(bytes int) {
	sh.shares.mu.Lock()
	defer sh.shares.mu.Unlock()
	sh.stream.add(-int64(bytes))
}

func (sh *share) close() {
	sh.shares.mu.Lock()
	defer sh.shares.mu.Unlock()
	sh.stream.remove()
}

// smallest returns the stream whose client has the least, and then whose connection has the least.
func (s *shares) smallest(streams map[*watchStream]struct{}) (found *watchStream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var least *holder
	for ws := range streams {
		c := ws.share.stream.parent
		if c != nil && (least == nil || cmp.Or(cmp.Compare(c.parent.bytes, least.parent.bytes), cmp.Compare(c.bytes, least.bytes)) < 0) {
			least = c
			found = ws
		}
	}
	return found
}

// A holder is a node in the tree of [shares]: all clients, one client, a connection or a stream.
type holder struct {
	// parent is nil for the root, and after remove.
	parent *holder
	name   string
	serial int64
	// index is the position in parent.children.
	index int
	// bytes includes the bytes of the children.
	bytes    int64
	children holders
	// byName has the children, unless they are streams.
	byName map[string]*holder
	// end ends a stream. It is nil for other holders.
	end func()
}

func (h *holder) add(bytes int64) {
	for ; h != nil; h = h.parent {
		h.bytes += bytes
		if h.parent != nil {
			heap.Fix(&h.parent.children, h.index)
		}
	}
}

// remove takes h out of the tree, and also the holders that are then empty. Removing it again does nothing.
func (h *holder) remove() {
	parent := h.parent
	if parent == nil {
		return
	}
	h.add(-h.bytes)
	heap.Remove(&parent.children, h.index)
	delete(parent.byName, h.name)
	h.parent = nil
	if len(parent.children) == 0 {
		parent.remove()
	}
}

// rival returns the largest of h's siblings if it has more than twice as much as h, and otherwise nil. The margin keeps
// two of them from displacing each other in turn.
func (h *holder) rival() *holder {
	if largest := h.parent.children[0]; largest.bytes > 2*h.bytes {
		return largest
	}
	return nil
}

func (h *holder) endLargestStream() {
	for h.end == nil {
		h = h.children[0]
	}
	h.remove()
	h.end()
}

// holders is a heap. Its top is the largest holder, and the newest of equal ones.
type holders []*holder

func (hs *holders) Len() int { return len(*hs) }

func (hs *holders) Less(i, j int) bool {
	a := (*hs)[i]
	b := (*hs)[j]
	return a.bytes > b.bytes || (a.bytes == b.bytes && a.serial > b.serial)
}

func (hs *holders) Swap(i, j int) {
	all := *hs
	all[i], all[j] = all[j], all[i]
	all[i].index = i
	all[j].index = j
}

func (hs *holders) Push(x any) {
	h := x.(*holder)
	h.index = len(*hs)
	*hs = append(*hs, h)
}

func (hs *holders) Pop() any {
	last := len(*hs) - 1
	h := (*hs)[last]
	*hs = slices.Delete(*hs, last, last+1)
	return h
}
