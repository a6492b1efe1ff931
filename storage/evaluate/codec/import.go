package codec

import (
	"encoding/binary"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// Flags of a change that a migration copies from another cluster ([evaluate.ImportedChange]).
const (
	changeDeleted = 1 << iota
	changeFlags   = 1<<iota - 1
)

func appendImport(b []byte, op *evaluate.Import) []byte {
	b = appendInt(b, op.After)
	b = binary.AppendUvarint(b, uint64(len(op.Grants)))
	for _, g := range op.Grants {
		b = appendInt(appendInt(b, g.ID), g.TTL)
	}
	b = binary.AppendUvarint(b, uint64(len(op.Revisions)))
	for i := range op.Revisions {
		rev := &op.Revisions[i]
		b = appendInt(b, rev.Revision)
		b = binary.AppendUvarint(b, uint64(len(rev.Changes)))
		for j := range rev.Changes {
			c := &rev.Changes[j]
			b = appendInt(append(b, flag(c.Deleted, changeDeleted)), c.Sub)
			b = appendBytes(b, c.Key)
			if c.Deleted {
				continue
			}
			b = appendBytes(b, c.Value)
			b = appendInt(appendInt(appendInt(b, c.Create), c.Version), c.Lease)
		}
	}
	b = binary.AppendUvarint(b, uint64(len(op.Revokes)))
	for _, id := range op.Revokes {
		b = appendInt(b, id)
	}
	return appendInt(b, op.Compact)
}

func (d *decoder) importChanges() *evaluate.Import {
	op := &evaluate.Import{After: d.Int()}
	n := d.count(minGrant)
	for range n {
		op.Grants = append(grow(op.Grants, n), evaluate.LeaseGrant{ID: d.Int(), TTL: d.Int()})
	}
	n = d.count(minImportedRevision)
	for i := 0; i < n && d.Err() == nil; i++ {
		op.Revisions = append(grow(op.Revisions, n), d.importRevision())
	}
	n = d.count(minLease)
	for range n {
		op.Revokes = append(grow(op.Revokes, n), d.Int())
	}
	op.Compact = d.Int()
	return op
}

func (d *decoder) importRevision() evaluate.ImportedRevision {
	rev := evaluate.ImportedRevision{Revision: d.Int()}
	n := d.count(minImportedChange)
	for i := 0; i < n && d.Err() == nil; i++ {
		deleted := d.flags(changeFlags)&changeDeleted != 0
		c := evaluate.ImportedChange{Sub: d.Int(), Key: d.bytes(), Deleted: deleted}
		if !deleted {
			c.Value = d.bytes()
			c.Create = d.Int()
			c.Version = d.Int()
			c.Lease = d.Int()
		}
		rev.Changes = append(grow(rev.Changes, n), c)
	}
	return rev
}
