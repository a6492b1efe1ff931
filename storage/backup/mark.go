package backup

import (
	"encoding/binary"
	"hash/crc32"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Mark identifies a revision uniquely. A revision number is not enough, because a restored or replaced cluster reuses
// revision numbers. The JSON of a Mark is part of the file format.
type Mark struct {
	Revision int64 `json:"revision"`
	// Sum is the ChangeSum of the revision's first change, or 0 if the revision has no changes.
	Sum uint32 `json:"sum"`
	// Lineage identifies the cluster and its sequence of revisions. It is opaque to clients.
	Lineage string `json:"lineage"`
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ChangeSum returns the checksum of a change. The algorithm is part of the file format.
func ChangeSum(v *mvcc.Version) uint32 {
	var head []byte
	for _, n := range []int64{v.Rev.Main, v.Head.Create, v.Head.Version, v.Head.Lease, int64(len(v.Key))} {
		head = binary.AppendVarint(head, n)
	}
	return crc32.Update(crc32.Update(crc32.Checksum(head, castagnoli), castagnoli, v.Key), castagnoli, v.Value)
}
