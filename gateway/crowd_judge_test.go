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

// A keyScope identifies a key or a key prefix below /registry. If the name field is empty, the spot covers all of
// one client's keys in the resource. If the client field is empty, the spot covers the whole resource.
type keyScope struct{ resource, client, name string }

func (s keyScope) String() string {
	switch {
	case s.client == "":
		return "/registry/" + s.resource + "/"
	case s.name == "":
		return "/registry/" + s.resource + "/" + s.client + "/"
	}
	return "/registry/" + s.resource + "/" + s.client + "/" + s.name
}

func keyScopeOf(key []byte) keyScope {
	parts := strings.SplitN(string(key), "/", 5)
	if len(parts) != 5 || parts[1] != "registry" {
		return keyScope{}
	}
	return keyScope{parts[2], parts[3], parts[4]}
}

func (s keyScope) has(other keyScope) bool {
	return s.resource == other.resource && (s.client == "" || s.client == other.client) && (s.name == "" || s.name == other.name)
}

// keys returns the key range that s covers.
func (s keyScope) keys() (key, end []byte) {
	key = []byte(s.String())
	if s.name != "" {
		return key, nil
	}
	end = slices.Clone(key)
	end[len(end)-1]++
	return key, end
}

// keyEvent is one event in the store's history: the new state of a key.
type keyEvent struct {
	scope keyScope
	rev   int64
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

func keyEventOf(e *mvccpb.Event) keyEvent {
	f := keyEvent{scope: keyScopeOf(e.Kv.Key), rev: e.Kv.ModRevision}
	if e.Type == mvccpb.Event_PUT {
		f.sum = sumOf(e.Kv)
	}
	return f
}

// scopeState summarizes a key, or all keys with a prefix, at one revision.
type scopeState struct {
	count       int64  // number of keys
	sum         uint64 // XOR of their hashes
	modRevision int64  // revision of the last change
}

func (s *scopeState) add(kv *mvccpb.KeyValue) {
	s.count++
	s.sum ^= sumOf(kv)
}

// A observation records what the server answered about a key or a key prefix at one revision.
type observation struct {
	call  string
	scope keyScope
	rev   int64
	// want summarizes the keys in the answer. want.changed is -1 if the revision of their last change is unknown.
	want scopeState
}

const unknownRevision = -1

// watchRecord holds the events that a watch has received between two revisions.
type watchRecord struct {
	scope    keyScope
	from, to int64
	events   []keyEvent
}

// historyChecker checks all answers against one history of the store, which comes from a watch of all keys.
type historyChecker struct {
	mu           sync.Mutex
	history      []keyEvent
	observations []observation
	watches      []watchRecord
	state        map[keyScope]*scopeState
	sums         map[keyScope]uint64
}

func newHistoryChecker() *historyChecker {
	return &historyChecker{state: map[keyScope]*scopeState{}, sums: map[keyScope]uint64{}}
}

func (j *historyChecker) addEvents(f ...keyEvent) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.history = append(j.history, f...)
}

func (j *historyChecker) addObservations(c ...observation) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.observations = append(j.observations, c...)
}

func (j *historyChecker) addWatch(w watchRecord) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.watches = append(j.watches, w)
}

func (j *historyChecker) apply(f keyEvent) {
	before := j.sums[f.scope]
	for _, at := range [...]keyScope{f.scope, {resource: f.scope.resource, client: f.scope.client}, {resource: f.scope.resource}} {
		s := j.state[at]
		if s == nil {
			s = new(scopeState)
			j.state[at] = s
		}
		if before != 0 {
			s.count--
		}
		if f.sum != 0 {
			s.count++
		}
		s.sum ^= before ^ f.sum
		s.modRevision = f.rev
	}
	if j.sums[f.scope] = f.sum; f.sum == 0 {
		delete(j.sums, f.scope)
	}
}

// verify checks the collected answers and forgets them. The caller must first wait until j.history has all events.
func (j *historyChecker) verify() (verdicts []string) {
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
		first, _ := slices.BinarySearchFunc(j.history, w.from, func(f keyEvent, rev int64) int { return cmp.Compare(f.rev, rev) })
		n := 0
		for _, f := range j.history[first:] {
			if f.rev > w.to {
				break
			}
			if !w.scope.has(f.scope) {
				continue
			}
			if n >= len(w.events) || w.events[n] != f {
				accuse("a watch of %v from revision %d to %d: event %d of %d should be %v", w.scope, w.from, w.to, n, len(w.events), f)
				n = len(w.events)
				break
			}
			n++
		}
		if n < len(w.events) {
			accuse("a watch of %v from revision %d to %d: event %v is not in the history", w.scope, w.from, w.to, w.events[n])
		}
	}
	slices.SortStableFunc(j.observations, func(a, b observation) int { return cmp.Compare(a.rev, b.rev) })
	next := 0
	applyTo := func(rev int64) {
		for ; next < len(j.history) && j.history[next].rev <= rev; next++ {
			j.apply(j.history[next])
		}
	}
	for _, c := range j.observations {
		applyTo(c.rev)
		var is scopeState
		if s := j.state[c.scope]; s != nil {
			is = *s
		}
		if c.want.modRevision == unknownRevision {
			c.want.modRevision = is.modRevision
		}
		if c.want != is {
			accuse("%s: %v at revision %d should be %+v, not %+v", c.call, c.scope, c.rev, is, c.want)
		}
	}
	applyTo(math.MaxInt64)
	j.history, j.observations, j.watches = nil, nil, nil
	return verdicts
}
