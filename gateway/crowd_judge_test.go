package gateway

import (
	"cmp"
	"fmt"
	"hash/maphash"
	"math"
	"slices"
	"strings"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// A spot identifies a key or a key prefix below /registry. If the name field is empty, the spot covers all of
// one client's keys in the resource. If the client field is empty, the spot covers the whole resource.
type spot struct{ resource, client, name string }

func (s spot) String() string {
	switch {
	case s.client == "":
		return "/registry/" + s.resource + "/"
	case s.name == "":
		return "/registry/" + s.resource + "/" + s.client + "/"
	}
	return "/registry/" + s.resource + "/" + s.client + "/" + s.name
}

func spotOf(key []byte) spot {
	parts := strings.SplitN(string(key), "/", 5)
	if len(parts) != 5 || parts[1] != "registry" {
		return spot{}
	}
	return spot{parts[2], parts[3], parts[4]}
}

func (s spot) has(other spot) bool {
	return s.resource == other.resource && (s.client == "" || s.client == other.client) && (s.name == "" || s.name == other.name)
}

// keys returns the key range that s covers.
func (s spot) keys() (key, end []byte) {
	key = []byte(s.String())
	if s.name != "" {
		return key, nil
	}
	end = slices.Clone(key)
	end[len(end)-1]++
	return key, end
}

// fact is one event in the store's history: the new state of a key.
type fact struct {
	at  spot
	rev int64
	// sum is a hash of the key-value pair, or 0 for a deletion.
	sum uint64
}

var sumSeed = maphash.MakeSeed()

func sumOf(kv *mvccpb.KeyValue) uint64 { return sumOfPut(string(kv.Key), kv.Value, kv.ModRevision) }

func sumOfPut(key string, value []byte, rev int64) uint64 {
	return maphash.Comparable(sumSeed, struct {
		key   string
		value uint64
		rev   int64
	}{key, maphash.Bytes(sumSeed, value), rev}) | 1
}

func factOf(e *mvccpb.Event) fact {
	f := fact{at: spotOf(e.Kv.Key), rev: e.Kv.ModRevision}
	if e.Type == mvccpb.Event_PUT {
		f.sum = sumOf(e.Kv)
	}
	return f
}

// spotState summarizes a key, or all keys with a prefix, at one revision.
type spotState struct {
	count   int64  // number of keys
	sum     uint64 // XOR of their hashes
	changed int64  // revision of the last change
}

func (s *spotState) add(kv *mvccpb.KeyValue) {
	s.count++
	s.sum ^= sumOf(kv)
}

// A claim records what the server answered about a key or a key prefix at one revision.
type claim struct {
	call string
	at   spot
	rev  int64
	// want summarizes the keys in the answer. want.changed is -1 if the revision of their last change is unknown.
	want spotState
}

const unknown = -1

// sighting holds the events that a watch has received between two revisions.
type sighting struct {
	at       spot
	from, to int64
	events   []fact
}

// judge checks all answers against one history of the store, which comes from a watch of all keys.
type judge struct {
	mu      sync.Mutex
	history []fact
	claims  []claim
	watches []sighting
	state   map[spot]*spotState
	sums    map[spot]uint64
}

func newJudge() *judge { return &judge{state: map[spot]*spotState{}, sums: map[spot]uint64{}} }

func (j *judge) tell(f ...fact) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.history = append(j.history, f...)
}

func (j *judge) claim(c ...claim) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.claims = append(j.claims, c...)
}

func (j *judge) watched(w sighting) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.watches = append(j.watches, w)
}

func (j *judge) apply(f fact) {
	before := j.sums[f.at]
	for _, at := range [...]spot{f.at, {resource: f.at.resource, client: f.at.client}, {resource: f.at.resource}} {
		s := j.state[at]
		if s == nil {
			s = new(spotState)
			j.state[at] = s
		}
		if before != 0 {
			s.count--
		}
		if f.sum != 0 {
			s.count++
		}
		s.sum ^= before ^ f.sum
		s.changed = f.rev
	}
	if j.sums[f.at] = f.sum; f.sum == 0 {
		delete(j.sums, f.at)
	}
}

// settle checks the collected answers and forgets them. The caller must first wait until j.history has all events.
func (j *judge) settle() (verdicts []string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	accuse := func(format string, args ...any) {
		if len(verdicts) < 20 {
			verdicts = append(verdicts, fmt.Sprintf(format, args...))
		}
	}
	for i, f := range j.history {
		if i > 0 && f.rev < j.history[i-1].rev {
			accuse("the history goes back from revision %d to %d", j.history[i-1].rev, f.rev)
		}
	}
	for _, w := range j.watches {
		first, _ := slices.BinarySearchFunc(j.history, w.from, func(f fact, rev int64) int { return cmp.Compare(f.rev, rev) })
		n := 0
		for _, f := range j.history[first:] {
			if f.rev > w.to {
				break
			}
			if !w.at.has(f.at) {
				continue
			}
			if n >= len(w.events) || w.events[n] != f {
				accuse("a watch of %v from revision %d to %d: event %d of %d should be %v", w.at, w.from, w.to, n, len(w.events), f)
				n = len(w.events)
				break
			}
			n++
		}
		if n < len(w.events) {
			accuse("a watch of %v from revision %d to %d: event %v is not in the history", w.at, w.from, w.to, w.events[n])
		}
	}
	slices.SortStableFunc(j.claims, func(a, b claim) int { return cmp.Compare(a.rev, b.rev) })
	next := 0
	applyTo := func(rev int64) {
		for ; next < len(j.history) && j.history[next].rev <= rev; next++ {
			j.apply(j.history[next])
		}
	}
	for _, c := range j.claims {
		applyTo(c.rev)
		var is spotState
		if s := j.state[c.at]; s != nil {
			is = *s
		}
		if c.want.changed == unknown {
			c.want.changed = is.changed
		}
		if c.want != is {
			accuse("%s: %v at revision %d should be %+v, not %+v", c.call, c.at, c.rev, is, c.want)
		}
	}
	applyTo(math.MaxInt64)
	j.history, j.claims, j.watches = nil, nil, nil
	return verdicts
}
