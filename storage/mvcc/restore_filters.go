package mvcc

import "hash/crc32"

const (
	// A keyFilter has one byte for every snapshotBytesPerFilterByte. A version takes at least as many bytes.
	snapshotBytesPerFilterByte = 64
	// maxFilterBytes is the size at which a keyFilter mistakes 7% of ten million keys.
	maxFilterBytes = 16 << 20
)

// keyFilter is a Bloom filter with one hash function.
type keyFilter []byte

func (f keyFilter) bit(key []byte) (index uint32, mask byte) {
	bit := crc32.Checksum(key, castagnoli) % uint32(8*len(f))
	return bit / 8, 1 << (bit % 8)
}

// restoreFilters remembers the past of a restore's keys, so that most of them need no cleanup. Its methods may report
// too many keys, but never too few. A nil pointer reports all keys.
type restoreFilters struct {
	// large has the keys that have got a head row.
	large keyFilter
	// leased has the keys that have had a lease.
	leased keyFilter
	// rewritten has the keys that have changed after they had a lease.
	rewritten keyFilter
}

// ExpectBytes tells the size of the snapshot, and so speeds up the restore.
//
// REQUIRES: the groups are empty, and no version has been added.
func (r *Restore) ExpectBytes(snapshotBytes int64) {
	size := min(1+snapshotBytes/snapshotBytesPerFilterByte, maxFilterBytes)
	r.filters = &restoreFilters{make(keyFilter, size), make(keyFilter, size), make(keyFilter, size)}
}

// add must be called for all versions, in revision order.
func (rf *restoreFilters) add(v *Version, getsHeadRow bool) {
	if rf == nil {
		return
	}
	// A page takes no memory until it is written, so write only bits that are set.
	i, mask := rf.leased.bit(v.Key)
	if rf.leased[i]&mask != 0 {
		rf.rewritten[i] |= mask
	} else if v.Head.Lease != 0 {
		rf.leased[i] |= mask
	}
	if getsHeadRow {
		rf.large[i] |= mask
	}
}

func (rf *restoreFilters) mayHaveHeadRow(key []byte) bool { return rf == nil || rf.large.mayHave(key) }

// mayHaveLeftLease reports whether the key can have a stale row in the lease index.
func (rf *restoreFilters) mayHaveLeftLease(key []byte) bool {
	return rf == nil || rf.rewritten.mayHave(key)
}

func (f keyFilter) mayHave(key []byte) bool {
	i, mask := f.bit(key)
	return f[i]&mask != 0
}
