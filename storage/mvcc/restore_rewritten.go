package mvcc

import "hash/crc32"

// rewrittenKeyBits is the size of each filter of rewrittenKeys: 16 MiB. It mistakes 7% of ten million keys.
const rewrittenKeyBits = 1 << 27

// rewrittenKeys finds the keys of a restore that change after they have had a lease. Only they can have stale rows in
// the lease index, so the others need no lookup. It may report too many keys, but never too few.
type rewrittenKeys struct {
	// These are Bloom filters with one hash function. They are nil until a key has a lease.
	leased, rewritten []byte
}

func filterBit(key []byte) (index uint32, mask byte) {
	bit := crc32.Checksum(key, castagnoli) % rewrittenKeyBits
	return bit / 8, 1 << (bit % 8)
}

// add must be called for all versions, in revision order.
func (k *rewrittenKeys) add(v *Version) {
	if k.leased == nil {
		if v.Head.Lease == 0 {
			return
		}
		k.leased = make([]byte, rewrittenKeyBits/8)
		k.rewritten = make([]byte, rewrittenKeyBits/8)
	}
	i, mask := filterBit(v.Key)
	k.rewritten[i] |= k.leased[i] & mask
	if v.Head.Lease != 0 {
		k.leased[i] |= mask
	}
}

// mayHave always returns true for a nil receiver.
func (k *rewrittenKeys) mayHave(key []byte) bool {
	i, mask := filterBit(key)
	return k == nil || k.leased == nil || k.rewritten[i]&mask != 0
}
