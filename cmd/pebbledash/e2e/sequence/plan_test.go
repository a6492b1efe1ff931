package sequence

import (
	"bytes"
	"math/rand/v2"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// groupKeys holds one set of keys per raft group, including keys at the borders of the group's range. The last set
// belongs to core.
var groupKeys = [][]string{
	{
		"/registry/event", "/registry/events", "/registry/events/", "/registry/events/default/a",
		"/registry/events/default/b", "/registry/events/kube-system/a", "/registry/events0",
	},
	{
		"/registry/leaser", "/registry/leases", "/registry/leases\x00", "/registry/leases/kube-node-lease/n1",
		"/registry/leases/kube-node-lease/n2", "/registry/leases0",
	},
	{
		"/registry/podr", "/registry/pods", "/registry/pods\x00", "/registry/pods-x", "/registry/pods/",
		"/registry/pods/default/a", "/registry/pods/default/a\x00", "/registry/pods/default/b",
		"/registry/pods\xff", "/registry/podtemplates/default/a",
	},
	{"\x00", "a", "a\x00", "/registry", "/registry/configmaps/default/a", "/registry/configmaps/default/b", "compact_rev_key", "\xff"},
}

const (
	// numWatchStreams is the number of watch streams per system. maxWatches is the number of watches that may be open
	// at once.
	numWatchStreams = 6
	maxWatches      = 16
	// maxValueBytes is the maximum length of the occasional large value.
	maxValueBytes = 48 << 10

	// A burst is burstPuts puts of burstValueBytes bytes each. It is too large for one watch response.
	burstPuts       = 16
	burstValueBytes = 64 << 10
	// requestBytes is the server's --max-request-bytes. A watch response is limited to this size plus 512 KiB.
	requestBytes = 256 << 10
)

// planner generates a sequence of requests. It uses a model of the store to pick existing keys and revisions.
type planner struct {
	rng   *rand.Rand
	gen   *sim.Generator
	model *sim.Model

	created int
	open    []openWatch
	// queue holds steps that are already planned. They are returned before any new ones.
	queue []step
}

// openWatch identifies a watch that is not cancelled yet.
type openWatch struct{ number, streamIndex int }

func newPlanner(seed uint64) *planner {
	p := &planner{
		rng:   rand.New(rand.NewPCG(seed, 5)),
		gen:   sim.NewGenerator(seed),
		model: sim.NewModel(),
	}
	p.gen.Weights.Compact = 1
	p.gen.MaxBigValueBytes = maxValueBytes
	return p
}

// plan makes n steps.
func (p *planner) plan(n int) []step {
	steps := make([]step, n)
	for i := range steps {
		steps[i] = p.next()
		steps[i].member = p.rng.IntN(3)
	}
	return steps
}

func (p *planner) oneIn(n int) bool { return p.rng.IntN(n) == 0 }

// chooseKeys chooses the keys that the next request can use. They come from one, two or all of the key sets in
// [groupKeys].
func (p *planner) chooseKeys() {
	order := p.rng.Perm(len(groupKeys))[:[]int{1, 2, len(groupKeys)}[p.rng.IntN(3)]]
	p.gen.Keys = nil
	for _, i := range order {
		for _, k := range groupKeys[i] {
			p.gen.Keys = append(p.gen.Keys, []byte(k))
		}
	}
}

func (p *planner) next() step {
	if len(p.queue) > 0 {
		s := p.queue[0]
		p.queue = p.queue[1:]
		return s
	}
	p.chooseKeys()
	if p.oneIn(400) {
		p.burst()
		return p.next()
	}
	switch p.rng.IntN(40) {
	case 0, 1, 2, 17, 18:
		return p.watch()
	case 3, 4:
		return step{req: p.lease()}
	case 5, 6:
		return step{req: &pb.HashKVRequest{Revision: max(0, p.gen.Revision(p.model))}}
	case 7:
		return step{req: p.invalidRequest()}
	case 8, 9, 10, 11, 12:
		return p.stepFor(p.kubernetesTxn())
	case 13, 14:
		return p.rangeStream()
	default:
		return p.stepFor(p.generate())
	}
}

// generate returns a random op. It skips the transactions that etcd accepts and Pebbledash refuses; see doc.go.
func (p *planner) generate() evaluate.Op {
	for {
		op := p.gen.Next(p.model)
		if t, ok := op.(*evaluate.Txn); !ok || (!hasNestedPutThenDelete(t.Success) && !hasNestedPutThenDelete(t.Failure)) {
			return op
		}
	}
}

// hasNestedPutThenDelete looks for two nested transactions where the first puts a key and the second deletes that key.
// It reports whether ops has such a pair.
func hasNestedPutThenDelete(ops []evaluate.Op) bool {
	var puts []*evaluate.Put
	for _, op := range ops {
		t, ok := op.(*evaluate.Txn)
		if !ok {
			continue
		}
		if hasNestedPutThenDelete(t.Success) || hasNestedPutThenDelete(t.Failure) {
			return true
		}
		for _, d := range opsOfType[*evaluate.DeleteRange](t) {
			for _, p := range puts {
				if covers(d, p.Key) {
					return true
				}
			}
		}
		puts = append(puts, opsOfType[*evaluate.Put](t)...)
	}
	return false
}

// opsOfType returns all ops of type Op in a transaction, at any depth and in both branches.
func opsOfType[Op evaluate.Op](t *evaluate.Txn) []Op {
	var all []Op
	for _, op := range append(append([]evaluate.Op(nil), t.Success...), t.Failure...) {
		if o, ok := op.(Op); ok {
			all = append(all, o)
		} else if nested, ok := op.(*evaluate.Txn); ok {
			all = append(all, opsOfType[Op](nested)...)
		}
	}
	return all
}

func covers(d *evaluate.DeleteRange, key []byte) bool {
	switch {
	case len(d.End) == 0:
		return bytes.Equal(d.Key, key)
	case string(d.End) == "\x00":
		return bytes.Compare(d.Key, key) <= 0
	default:
		return bytes.Compare(d.Key, key) <= 0 && bytes.Compare(key, d.End) < 0
	}
}

// stepFor turns an op into a step, and applies the op to the model.
func (p *planner) stepFor(op evaluate.Op) step {
	p.dropUnsafeLimits(op)
	s := step{req: request(op), op: op}
	all := p.oneIn(6)
	switch r := s.req.(type) {
	case *pb.RangeRequest:
		r.Serializable = all
	case *pb.TxnRequest:
		setSerializable(r, all)
	}
	// Ignore the model's error: the servers will refuse the request in the same way.
	_, _ = p.model.Do(op)
	return s
}

// setSerializable sets the Serializable field of each top-level read in t to the given value.
func setSerializable(t *pb.TxnRequest, all bool) {
	for _, ops := range [][]*pb.RequestOp{t.Success, t.Failure} {
		for _, op := range ops {
			if r := op.GetRequestRange(); r != nil {
				r.Serializable = all
			}
		}
	}
}

// dropUnsafeLimits removes a range's limit if it would make etcd's response ambiguous or wrong; see doc.go.
func (p *planner) dropUnsafeLimits(op evaluate.Op) {
	switch op := op.(type) {
	case *evaluate.Range:
		if op.SortTarget == evaluate.SortByKey {
			return
		}
		// Leave a margin: earlier ops of the same transaction may add keys to the range.
		const most = maxStableSort - 8
		res, err := p.model.Do(&evaluate.Range{Key: op.Key, End: op.End, CountOnly: true, Revision: op.Revision})
		if op.SortOrder == evaluate.SortNone || (err == nil && res.Count > most) {
			op.Limit = 0
		}
	case *evaluate.Txn:
		for _, ops := range [][]evaluate.Op{op.Success, op.Failure} {
			for _, o := range ops {
				p.dropUnsafeLimits(o)
			}
		}
	}
}

// kubernetesTxn returns one of the transactions that kube-apiserver sends.
func (p *planner) kubernetesTxn() evaluate.Op {
	key := p.gen.Key()
	var mod int64
	if kv := p.model.Get(key); kv != nil && !p.oneIn(5) {
		mod = kv.ModRevision
	}
	t := &evaluate.Txn{
		Compare: []evaluate.Compare{{Target: evaluate.CompareMod, Result: evaluate.CompareEqual, Key: key, Number: mod}},
		Failure: []evaluate.Op{&evaluate.Range{Key: key}},
	}
	if mod != 0 && p.oneIn(3) {
		t.Success = []evaluate.Op{&evaluate.DeleteRange{Key: key}}
		return t
	}
	put := p.gen.Put(p.model)
	put.Key = key
	put.IgnoreValue = false
	put.IgnoreLease = false
	put.PrevKV = false
	t.Success = []evaluate.Op{put}
	if mod == 0 && p.oneIn(2) {
		t.Failure = nil
	}
	return t
}

// rangeStream returns a RangeStream step, which is occasionally invalid.
func (p *planner) rangeStream() step {
	op := p.gen.Range(p.model)
	op.SortTarget = evaluate.SortByKey
	if !p.oneIn(10) {
		op.MinMod = 0
		op.MaxMod = 0
		op.MinCreate = 0
		op.MaxCreate = 0
		op.SortOrder %= evaluate.SortDescend
	}
	s := p.stepFor(op)
	s.stream = true
	return s
}

func (p *planner) lease() proto.Message {
	id := 1 + p.rng.Int64N(8)
	if all := p.model.Leases(); len(all) > 0 && !p.oneIn(8) {
		id = all[p.rng.IntN(len(all))]
	}
	switch p.rng.IntN(4) {
	case 0:
		return &pb.LeaseLeasesRequest{}
	case 1:
		return &pb.LeaseKeepAliveRequest{ID: id}
	default:
		return &pb.LeaseTimeToLiveRequest{ID: id, Keys: !p.oneIn(3)}
	}
}

func (p *planner) invalidRequest() proto.Message {
	key := p.gen.Key()
	value := []byte("refused")
	put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: value}}}
	remove := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}}
	within := func(ops ...*pb.RequestOp) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: ops}}}
	}
	many := make([]*pb.RequestOp, 129)
	for i := range many {
		many[i] = &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key}}}
	}
	all := []proto.Message{
		&pb.RangeRequest{},
		&pb.PutRequest{Value: value},
		&pb.DeleteRangeRequest{RangeEnd: key},
		&pb.PutRequest{Key: key, Value: value, IgnoreValue: true},
		&pb.PutRequest{Key: key, Lease: 1, IgnoreLease: true},
		&pb.PutRequest{Key: key, Lease: 999},
		&pb.RangeRequest{Key: key, SortOrder: 7},
		&pb.RangeRequest{Key: key, SortTarget: 7},
		&pb.TxnRequest{Success: []*pb.RequestOp{put, put}},
		&pb.TxnRequest{Success: []*pb.RequestOp{put, within(put)}},
		&pb.TxnRequest{Failure: []*pb.RequestOp{remove, put}},
		&pb.TxnRequest{Failure: []*pb.RequestOp{remove, within(put)}},
		&pb.TxnRequest{Failure: many},
		&pb.TxnRequest{Success: []*pb.RequestOp{{}}},
		&pb.TxnRequest{Compare: []*pb.Compare{{}}},
		&pb.LeaseRevokeRequest{ID: 999},
		&pb.LeaseGrantRequest{ID: 5, TTL: 1 << 40},
		&pb.CompactionRequest{Revision: -1},
		&pb.HashKVRequest{Revision: 1 << 40},
	}
	return all[p.rng.IntN(len(all))]
}

// burst adds several large puts to the queue, followed by a watch that receives them.
func (p *planner) burst() {
	from := p.model.Revision()
	for range burstPuts {
		put := &evaluate.Put{Key: p.gen.Key(), Value: bytes.Repeat([]byte{'a' + byte(p.rng.IntN(26))}, burstValueBytes)}
		p.queue = append(p.queue, p.stepFor(put))
	}
	r := &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, StartRevision: from, Fragment: !p.oneIn(4), PrevKv: p.oneIn(2)}
	p.queue = append(p.queue, p.createWatch(r))
}

// watch returns a step that opens or cancels a watch.
func (p *planner) watch() step {
	if len(p.open) > 0 && (len(p.open) >= maxWatches || p.oneIn(3)) {
		i := p.rng.IntN(len(p.open))
		w := p.open[i]
		p.open = append(p.open[:i], p.open[i+1:]...)
		return step{req: &pb.WatchCancelRequest{}, watch: w.number, streamIndex: w.streamIndex}
	}
	r := &pb.WatchCreateRequest{PrevKv: p.oneIn(2), Fragment: p.oneIn(3), ProgressNotify: p.oneIn(4)}
	r.Key, r.RangeEnd = p.gen.Span()
	switch p.rng.IntN(7) {
	case 0, 1: // Start at the next revision.
	case 2:
		r.StartRevision = p.model.Revision() + p.rng.Int64N(4)
	case 3:
		r.StartRevision = max(1, p.model.Compacted()-1+p.rng.Int64N(3))
	default:
		low := max(1, p.model.Compacted())
		r.StartRevision = low + p.rng.Int64N(p.model.Revision()+1-low)
	}
	if p.oneIn(4) {
		r.Filters = append(r.Filters, pb.WatchCreateRequest_FilterType(p.rng.IntN(2)))
	}
	return p.createWatch(r)
}

// createWatch assigns a number, a stream and an ID to a new watch, and returns the step that creates it.
func (p *planner) createWatch(r *pb.WatchCreateRequest) step {
	w := openWatch{number: p.created, streamIndex: p.rng.IntN(numWatchStreams)}
	p.created++
	switch p.rng.IntN(8) {
	case 0: // The server chooses an id.
	case 1:
		r.WatchId = 1000 + p.rng.Int64N(int64(p.created)) // The ID may be in use.
	default:
		r.WatchId = 1000 + int64(w.number)
	}
	if !isEmptyRange(r) {
		p.open = append(p.open, w)
	}
	return step{req: r, watch: w.number, streamIndex: w.streamIndex}
}

// isEmptyRange reports whether a watch's range cannot contain any key. Servers refuse such a watch.
func isEmptyRange(r *pb.WatchCreateRequest) bool {
	return len(r.RangeEnd) > 0 && string(r.RangeEnd) != "\x00" && bytes.Compare(r.Key, r.RangeEnd) >= 0
}
