package mvcc

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"math"
	"runtime"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// HashKV hashes the versions in revision order, but Pebble stores them in key order, and a lookup of each would
// decompress a block or two. A CRC can be put together from the CRCs of its parts. So a "window" of versions is listed
// from the revision index, hashed one by one in a scan of the data, and then joined in revision order.

const (
	// maxWindowVersions limits a window to 8 MiB.
	maxWindowVersions = 1 << 19
	// rowsPerLookup is the number of rows that a scan passes in the time of one lookup.
	rowsPerLookup = 64
	// maxZeroBytes is the size up to which hashing zeros is faster than joinChecksums.
	maxZeroBytes = 8 << 10
)

// hashView is a read view of all versions up to a revision. It must be closed.
type hashView struct {
	// forScans lists the windows. forLookups takes over if a scan does not pay, or misses a version.
	forScans, forLookups *walk
	// windowVersions is maxWindowVersions, except in tests.
	windowVersions int
}

// openHashView opens a view of the versions up to rev. The caller must then check that rev is not compacted.
func openHashView(ctx context.Context, stores []*Store, rev int64) (*hashView, error) {
	forScans, err := newWalk(ctx, stores, Span{}, 0, rev)
	if err != nil {
		return nil, err
	}
	forLookups, err := newWalk(ctx, stores, Span{}, 0, rev)
	if err != nil {
		forScans.close()
		return nil, err
	}
	return &hashView{forScans, forLookups, maxWindowVersions}, nil
}

func (hv *hashView) close() {
	hv.forScans.close()
	hv.forLookups.close()
}

// hash returns the checksum of the view's versions. See [hasher.addAll] for the arguments.
func (hv *hashView) hash(compacted, liveRev int64) (uint32, error) {
	h := newHasher()
	w := hv.forScans
	win := hashWindow{walk: w, compacted: compacted, liveRev: liveRev}
	for more := w.next(); more; {
		first := w.rev
		win.reset(first.Main)
		for ; more && len(win.parts) < hv.windowVersions && w.rev.Main-win.base <= math.MaxUint32; more = w.next() {
			win.list()
		}
		if w.err != nil {
			break
		}
		if ok, err := win.scan(); err != nil {
			return 0, err
		} else if !ok {
			err := h.addAll(hv.forLookups, first, compacted, liveRev)
			return h.sum, err
		}
		h.sum = win.join(h.sum)
	}
	return h.sum, w.err
}

// hashWindow holds the checksums of consecutive versions.
type hashWindow struct {
	walk *walk
	// compacted and liveRev select the versions, as in [hasher.addAll].
	compacted, liveRev int64
	// base is the main revision of the first version.
	base int64
	// parts is in revision order.
	parts []hashPart
	// keys holds the least and the greatest key that each of walk.stores has in the window.
	keys []struct{ least, greatest []byte }
	// missing counts the versions above the compacted revision that are not hashed yet.
	missing int
	// rowsLeft is the number of rows that the scan may still pass.
	rowsLeft int
	hasher   hasher
}

// hashPart is the checksum of one version.
type hashPart struct {
	// position is the version's revision (see hashWindow.position).
	position uint64
	// size is the number of hashed bytes. While it is 0, sum holds a hash of the key that the revision index names.
	sum, size uint32
}

func (hw *hashWindow) reset(base int64) {
	hw.base = base
	hw.parts = hw.parts[:0]
	hw.keys = make([]struct{ least, greatest []byte }, len(hw.walk.stores))
}

// position packs a revision into a number of the same order. ok is false if the window cannot hold the revision.
func (hw *hashWindow) position(rev Revision) (position uint64, ok bool) {
	offset := uint64(rev.Main - hw.base)
	return offset<<32 | uint64(rev.Sub), offset <= math.MaxUint32
}

// list adds the walk's current version.
func (hw *hashWindow) list() {
	w := hw.walk
	position, _ := hw.position(w.rev)
	if len(hw.parts) == cap(hw.parts) {
		hw.parts = append(make([]hashPart, 0, max(2*len(hw.parts), stepsPerCheck)), hw.parts...)
	}
	hw.parts = append(hw.parts, hashPart{position: position, sum: uint32(xxhash.Sum64(w.key))})
	if w.rev.Main > hw.compacted {
		hw.missing++
	}
	if w.cur.keys != nil {
		// The tombstone of this bulk delete has no row yet.
		if w.rev.Main > hw.compacted {
			hw.set(&hw.parts[len(hw.parts)-1], &Version{Rev: w.rev, Key: w.key, Tombstone: true})
		}
		return
	}
	k := &hw.keys[w.cur.number]
	if k.least == nil || bytes.Compare(w.key, k.least) < 0 {
		k.least = append(k.least[:0], w.key...)
	}
	if bytes.Compare(w.key, k.greatest) > 0 {
		k.greatest = append(k.greatest[:0], w.key...)
	}
}

func (hw *hashWindow) set(p *hashPart, v *Version) {
	hw.hasher = hasher{buf: hw.hasher.buf}
	hw.hasher.add(v)
	p.sum = hw.hasher.sum
	p.size = uint32(hw.hasher.size)
	if v.Rev.Main > hw.compacted {
		hw.missing--
	}
}

// scan hashes the listed versions. It returns false if they are too sparse for a scan, or if one is missing.
func (hw *hashWindow) scan() (bool, error) {
	hw.rowsLeft = rowsPerLookup * len(hw.parts)
	for i, k := range hw.keys {
		if k.least == nil {
			continue
		}
		s := &hw.walk.stores[i]
		lower, upper := s.store.group.dataBounds(Span{k.least, append(k.greatest, 0)})
		it, err := s.revs.Clone(engine.CloneOptions{IterOptions: &engine.IterOptions{LowerBound: lower, UpperBound: upper}})
		if err == nil {
			err = hw.scanStore(it, s.bulk)
			err = cmp.Or(err, it.Close())
		}
		if err != nil {
			return false, fmt.Errorf("mvcc: cannot hash the versions of keys: %w", err)
		}
	}
	return hw.rowsLeft > 0 && hw.missing == 0, nil
}

func (hw *hashWindow) scanStore(it *engine.Iterator, pending bulkDeletes) error {
	// lastKey is the last key whose version at hw.liveRev the scan has passed.
	var lastKey []byte
	var v Version
	for ok := it.First(); ok && hw.rowsLeft > 0; ok = it.Next() {
		if hw.rowsLeft--; hw.rowsLeft%stepsPerCheck == 0 {
			runtime.Gosched()
			if err := hw.walk.ctx.Err(); err != nil {
				return err
			}
		}
		if isHeadRow(it.Key()) {
			continue
		}
		key, rev, err := splitDataKey(it.Key())
		if err != nil {
			return err
		}
		isCurrent := rev.Main <= hw.liveRev && !bytes.Equal(key, lastKey)
		if isCurrent {
			lastKey = append(lastKey[:0], key...)
		}
		isCompacted := rev.Main <= hw.compacted
		if isCompacted && !isCurrent {
			continue
		}
		p := hw.find(key, rev)
		if p == nil {
			continue
		}
		if err := v.read(it); err != nil {
			return err
		}
		if !isCompacted || (!v.Tombstone && !pending.deletesHead(key, v.Head, hw.liveRev)) {
			hw.set(p, &v)
		}
	}
	return it.Error()
}

// find returns the part that waits for the given version, or nil.
func (hw *hashWindow) find(key []byte, rev Revision) *hashPart {
	position, ok := hw.position(rev)
	if !ok || position > hw.parts[len(hw.parts)-1].position {
		return nil
	}
	i, ok := slices.BinarySearchFunc(hw.parts, position, func(p hashPart, at uint64) int { return cmp.Compare(p.position, at) })
	if !ok || hw.parts[i].size != 0 || hw.parts[i].sum != uint32(xxhash.Sum64(key)) {
		return nil
	}
	return &hw.parts[i]
}

// join continues a checksum with the hashed versions.
func (hw *hashWindow) join(sum uint32) uint32 {
	zeros := make([]byte, maxZeroBytes)
	for _, p := range hw.parts {
		switch {
		case p.size == 0: // A compaction has freed the version.
		case p.size <= maxZeroBytes:
			// Hashing a zero byte multiplies by x^8. The complements undo those of crc32.Update.
			sum = ^crc32.Update(^sum, castagnoli, zeros[:p.size]) ^ p.sum
		default:
			sum = joinChecksums(sum, p.sum, int64(p.size))
		}
	}
	return sum
}
