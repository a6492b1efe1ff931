package watchcache

import "go.etcd.io/etcd/api/v3/mvccpb"

// smallValueBytes separates values such as node leases from values such as pods.
const smallValueBytes = 2 << 10

// previousValues caches the latest version of recently changed keys. When a key changes again, the cached version
// becomes the new event's PrevKv. If the hub skips an event, a cached version may be stale, so the hub must clear the
// cache. Hub.mu guards the cache.
type previousValues struct {
	// maxBytes limits the size of the cache.
	maxBytes int64
	recent   *recentLimit
	byKey    map[string]*lastVersion
	// Small and large values are evicted separately. Otherwise pods would push out every node lease before its renewal.
	small, large versionQueue
}

// lastVersion is an entry of the [previousValues] cache: a key's newest version.
type lastVersion struct {
	kv           *mvccpb.KeyValue
	older, newer *lastVersion
}

// versionQueue is a list of versions in the order in which they were written.
type versionQueue struct {
	oldest, newest *lastVersion
	bytes          int64
}

func (v *lastVersion) bytes() int64 { return int64(2*len(v.kv.Key) + len(v.kv.Value) + eventOverhead) }

func (q *versionQueue) push(v *lastVersion) {
	if v.older, v.newer = q.newest, nil; v.older != nil {
		v.older.newer = v
	} else {
		q.oldest = v
	}
	q.newest = v
	q.bytes += v.bytes()
}

func (q *versionQueue) remove(v *lastVersion) {
	if v.older != nil {
		v.older.newer = v.newer
	} else {
		q.oldest = v.newer
	}
	if v.newer != nil {
		v.newer.older = v.older
	} else {
		q.newest = v.older
	}
	q.bytes -= v.bytes()
}

func (p *previousValues) queueOf(v *lastVersion) *versionQueue {
	if len(v.kv.Value) <= smallValueBytes {
		return &p.small
	}
	return &p.large
}

func (p *previousValues) clear() {
	p.byKey = nil
	p.small = versionQueue{}
	p.large = versionQueue{}
}

// record makes e the newest version of its key. It returns the previous version, or nil if that is unknown. A key that
// nobody watches is forgotten instead.
func (p *previousValues) record(e *Event, isWatched bool) (previous *mvccpb.KeyValue) {
	last := p.byKey[string(e.kv.Key)]
	if last != nil {
		p.queueOf(last).remove(last)
		// A transaction can change a key twice. PrevKv is then the version before the transaction.
		if !e.creates() && last.kv.ModRevision < e.revision {
			previous = last.kv
		}
	}
	if e.kind == mvccpb.Event_DELETE || !isWatched {
		if last != nil {
			delete(p.byKey, string(e.kv.Key))
		}
		return previous
	}
	if last == nil {
		if p.byKey == nil {
			p.byKey = map[string]*lastVersion{}
		}
		last = new(lastVersion)
		p.byKey[string(e.kv.Key)] = last
	}
	last.kv = e.kv
	p.queueOf(last).push(last)
	for limit := p.recent.limit(p.maxBytes); p.small.bytes+p.large.bytes > limit; {
		q := &p.large
		if p.small.bytes > q.bytes {
			q = &p.small
		}
		delete(p.byKey, string(q.oldest.kv.Key))
		q.remove(q.oldest)
	}
	return previous
}
