package group_test

import (
	"bytes"
	"fmt"
	"strconv"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// simulatedKeys holds a few keys of each group. Core's keys sort both before and after the other groups' keys.
var simulatedKeys = [][]string{
	{"/registry/a", "/registry/minions/n", "/z"},
	{"/registry/events/a", "/registry/events/b", "/registry/events/c"},
	{"/registry/leases/a", "/registry/leases/b"},
	{"/registry/pods/a", "/registry/pods/b", "/registry/pods/c"},
}

// requestGenerator generates the clients' requests.
type requestGenerator struct {
	c *cluster
	// numPuts counts the puts in the request that is being generated.
	numPuts int
}

func (r *requestGenerator) oneIn(n int) bool { return r.c.rng.IntN(n) == 0 }

func (r *requestGenerator) group() int { return r.c.rng.IntN(len(simulatedKeys)) }

func (r *requestGenerator) key(g int) []byte {
	keys := simulatedKeys[g]
	return []byte(keys[r.c.rng.IntN(len(keys))])
}

// value returns a unique value that identifies the call.
func (r *requestGenerator) value() []byte {
	r.numPuts++
	return fmt.Appendf(nil, "%d.%d", r.c.callCount+1, r.numPuts)
}

// largePut makes a put that is large enough to be split into pieces, if splitting is on.
func (r *requestGenerator) largePut() *evaluate.Put {
	r.numPuts = 0
	p := r.putOf(r.group())
	p.Value = append(p.Value, bytes.Repeat([]byte("."), 200)...)
	return p
}

// callOfValue returns the number of the call that wrote a value.
func callOfValue(value []byte) int {
	n, _, _ := bytes.Cut(value, []byte("."))
	i, err := strconv.Atoi(string(n))
	must(err)
	return i
}

// span returns a key range within group g, or across several groups if g is negative.
func (r *requestGenerator) span(g int) (key, end []byte) {
	switch {
	case g < 0 && r.oneIn(2):
		return []byte("\x00"), []byte("\x00")
	case g < 0:
		return []byte("/registry/e"), []byte("/registry/q")
	case g == 0:
		return []byte("/registry/minions"), []byte("/registry/n")
	default:
		name := []string{"", "events", "leases", "pods"}[g]
		return []byte("/registry/" + name + "/"), []byte("/registry/" + name + "0")
	}
}

func (r *requestGenerator) putOf(g int) *evaluate.Put {
	return &evaluate.Put{Key: r.key(g), Value: r.value(), PrevKV: r.oneIn(3)}
}

// someLease returns a lease that may exist.
func (r *requestGenerator) someLease() int64 {
	newest := r.c.newestLease
	return max(1, newest-r.c.rng.Int64N(4))
}

// recentRevision returns a random revision near the latest one that a client has received.
func (r *requestGenerator) recentRevision() int64 {
	rev := r.c.maxAnsweredRevision
	switch r.c.rng.IntN(6) {
	case 0:
		rev++
	case 1, 2, 3:
		rev -= r.c.rng.Int64N(6)
	case 4:
		rev -= r.c.rng.Int64N(30)
	}
	return max(1, rev)
}

// compare returns a random comparison that is true about half of the time.
func (r *requestGenerator) compare(g int) evaluate.Compare {
	c := evaluate.Compare{Key: r.key(g)}
	switch r.c.rng.IntN(5) {
	case 0:
		// the key does not exist
		c.Target = evaluate.CompareVersion
		c.Result = evaluate.CompareEqual
	case 1:
		c.Target = evaluate.CompareVersion
		c.Result = evaluate.CompareGreater
		c.Number = r.c.rng.Int64N(5)
	case 2, 3:
		c.Target = evaluate.CompareMod
		c.Result = evaluate.CompareLess
		c.Number = r.recentRevision()
	default:
		c.Target = evaluate.CompareMod
		c.Result = evaluate.CompareGreater
		c.Number = r.recentRevision()
		c.Key, c.End = r.span(g)
	}
	return c
}

// txn returns a transaction within group g, or across several groups if g is negative.
func (r *requestGenerator) txn(g int) *evaluate.Txn {
	of := func() int {
		if g >= 0 {
			return g
		}
		return r.group()
	}
	t := &evaluate.Txn{}
	for range 1 + r.c.rng.IntN(2) {
		t.Compare = append(t.Compare, r.compare(of()))
	}
	used := map[string]bool{}
	for range 1 + r.c.rng.IntN(3) {
		switch k := of(); r.c.rng.IntN(6) {
		case 0:
			key, end := r.span(k)
			t.Success = append(t.Success, &evaluate.Range{Key: key, End: end})
		case 1:
			// Mark the key as used, so that the transaction does not also put it.
			if key := r.key(k); !used[string(key)] {
				used[string(key)] = true
				t.Success = append(t.Success, &evaluate.DeleteRange{Key: key, PrevKV: true})
			}
		default:
			if p := r.putOf(k); !used[string(p.Key)] {
				used[string(p.Key)] = true
				t.Success = append(t.Success, p)
			}
		}
	}
	key, end := r.span(g)
	t.Failure = []evaluate.Op{&evaluate.Range{Key: key, End: end}}
	if r.oneIn(3) {
		t.Failure = append(t.Failure, r.putOf(of()))
	}
	if r.oneIn(8) {
		t.Failure = append(t.Failure, &evaluate.Range{Key: key, End: end, Revision: r.recentRevision()})
	}
	return t
}

// noopTxn returns a transaction that changes nothing.
func (r *requestGenerator) noopTxn(g int) *evaluate.Txn {
	key, end := r.span(g)
	at := g
	if g < 0 {
		at = r.group()
	}
	return &evaluate.Txn{
		Compare: []evaluate.Compare{{Target: evaluate.CompareVersion, Result: evaluate.CompareLess, Key: r.key(at)}},
		Success: []evaluate.Op{r.putOf(at)},
		Failure: []evaluate.Op{&evaluate.Range{Key: key, End: end}},
	}
}

// putThenRangeTxn returns a transaction of one put followed by one range read.
func (r *requestGenerator) putThenRangeTxn() *evaluate.Txn {
	g := r.group()
	key, end := r.span(g)
	putGroup := g
	if r.oneIn(3) {
		putGroup = r.group()
	}
	return &evaluate.Txn{Success: []evaluate.Op{r.putOf(putGroup), &evaluate.Range{Key: key, End: end}}}
}

// leasedPut makes a put with a lease, or a transaction of such puts.
func (r *requestGenerator) leasedPut() evaluate.Op {
	id := r.someLease()
	p := r.putOf(r.group())
	p.Lease = id
	if r.oneIn(3) {
		q := r.putOf(r.group())
		q.Lease = id
		if !bytes.Equal(p.Key, q.Key) {
			return &evaluate.Txn{Success: []evaluate.Op{p, q}}
		}
	}
	return p
}

func (r *requestGenerator) rangeOp(g int) *evaluate.Range {
	key, end := r.span(g)
	if g >= 0 && r.oneIn(3) {
		key = r.key(g)
		end = nil
	}
	return &evaluate.Range{Key: key, End: end}
}

// noopRequest makes a request that changes nothing.
func (r *requestGenerator) noopRequest() (op evaluate.Op, kind callKind) {
	r.numPuts = 0
	g := r.group()
	if !r.c.noMultiGroup && r.oneIn(2) {
		g = -1
	}
	if r.oneIn(3) {
		return r.rangeOp(g), callRead
	}
	return r.noopTxn(g), callWrite
}

// next makes a request.
func (r *requestGenerator) next() (op evaluate.Op, kind callKind) {
	r.numPuts = 0
	several := -1
	switch n := r.c.rng.IntN(100); {
	case n < 24:
		return r.putOf(r.group()), callWrite
	case n < 28:
		return &evaluate.DeleteRange{Key: r.key(r.group()), PrevKV: true}, callWrite
	case n < 31:
		g := r.group()
		if r.oneIn(2) {
			g = several
		}
		key, end := r.span(g)
		return &evaluate.DeleteRange{Key: key, End: end, PrevKV: r.oneIn(2)}, callWrite
	case n < 39:
		return r.txn(r.group()), callWrite
	case n < 47:
		return r.txn(several), callWrite
	case n < 50:
		return r.noopTxn(r.group()), callWrite
	case n < 52:
		return r.putThenRangeTxn(), callWriteWithAnswerLimit
	case n < 55:
		return r.noopTxn(several), callWrite
	case n < 58:
		r.c.newestLease++
		return &evaluate.LeaseGrant{ID: r.c.newestLease, TTL: 60}, callWrite
	case n < 64:
		return r.leasedPut(), callWrite
	case n < 66:
		return &evaluate.LeaseRevoke{ID: r.someLease()}, callWrite
	case n < 68:
		return &evaluate.Compact{Revision: max(1, r.c.maxAnsweredRevision-r.c.rng.Int64N(25)*r.c.rng.Int64N(2))}, callWrite
	case n < 76:
		return r.rangeOp(r.group()), callRead
	case n < 84:
		return r.rangeOp(several), callRead
	case n < 91:
		g := r.group()
		if r.oneIn(2) {
			g = several
		}
		op := r.rangeOp(g)
		op.Revision = r.recentRevision()
		return op, callRead
	case n < 94:
		key, end := r.span(several)
		return &evaluate.Txn{
			Compare: []evaluate.Compare{r.compare(r.group())},
			Success: []evaluate.Op{&evaluate.Range{Key: key, End: end}},
			Failure: []evaluate.Op{r.rangeOp(r.group()), &evaluate.Range{Key: key, End: end, Revision: r.recentRevision()}},
		}, callRead
	default:
		g := r.group()
		if r.oneIn(2) {
			g = several
		}
		return r.rangeOp(g), callSerializableRead
	}
}

// hasChangedKeys reports whether an answered request has changed a key. It returns false for a lease revocation, whose
// answer does not show whether keys were deleted.
func hasChangedKeys(op evaluate.Op, res evaluate.Result) bool {
	switch op := op.(type) {
	case *evaluate.Put:
		return true
	case *evaluate.DeleteRange:
		return res.Deleted > 0
	case *evaluate.Txn:
		for i, o := range branch(op, &res) {
			if hasChangedKeys(o, res.Responses[i]) {
				return true
			}
		}
	}
	return false
}

func branch(t *evaluate.Txn, res *evaluate.Result) []evaluate.Op {
	if res.Succeeded {
		return t.Success
	}
	return t.Failure
}

// readsOf appends op's executed Range requests to dst.
func readsOf(dst []*evaluate.Range, op evaluate.Op, res *evaluate.Result) []*evaluate.Range {
	switch op := op.(type) {
	case *evaluate.Range:
		return append(dst, op)
	case *evaluate.Txn:
		for i, o := range branch(op, res) {
			dst = readsOf(dst, o, &res.Responses[i])
		}
	}
	return dst
}

// leaseOf returns the ID of the lease that a request refers to, or 0 if there is none.
func leaseOf(op evaluate.Op) int64 {
	switch op := op.(type) {
	case *evaluate.Put:
		return op.Lease
	case *evaluate.LeaseRevoke:
		return op.ID
	case *evaluate.Txn:
		for _, o := range op.Success {
			if id := leaseOf(o); id != 0 {
				return id
			}
		}
	}
	return 0
}

// callOfEvents returns the call that made a change, or 0 if the events do not identify it.
func callOfEvents(events []*mvccpb.Event) int {
	for _, e := range events {
		if e.Type == mvccpb.Event_PUT {
			return callOfValue(e.Kv.Value)
		}
	}
	return 0
}
