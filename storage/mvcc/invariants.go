package mvcc

import (
	"errors"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/pkg/invariants"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// AssertCommitted reads back a committed batch. It checks invariants 2 and 5 of doc.go. Only the applying goroutine
// may call it. A read that fails proves nothing, and is ignored.
func (b *Batch) AssertCommitted() {
	s := b.store
	g := b.store.group
	// newest holds the last event of each key so far.
	newest := map[string]*mvccpb.KeyValue{}
	for i, e := range b.out.Events {
		kv := e.Kv
		rev := Revision{e.Kv.ModRevision, int64(b.out.Subs[i])}
		hasRows := s.mayHaveRow(g.revsKey(nil, rev)) && s.mayHaveRow(g.dataKey(nil, kv.Key, rev))
		invariants.Assertf(hasRows || rev.Main <= s.Compacted(), "mvcc: revision %v lacks its index row or its data row", rev)
		newest[string(kv.Key)] = kv
	}
	for _, kv := range newest {
		// Check only new keys. After --force-new-cluster, a group may lack the write that attached an older key.
		if kv.Version == 1 && kv.Lease != 0 && len(b.out.Bulk) == 0 {
			invariants.Assertf(s.mayHaveRow(g.attachKey(nil, kv.Lease, kv.Key)), "mvcc: the index of lease %x lacks key %q", kv.Lease, kv.Key)
		}
	}
}

func (s *Store) mayHaveRow(key []byte) bool {
	_, closer, err := s.db.Get(key)
	if err == nil {
		_ = closer.Close()
	}
	return !errors.Is(err, engine.ErrNotFound)
}
