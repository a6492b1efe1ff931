package bolt

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
)

// maxDepth limits the depth of a tree. A valid tree of this depth would not fit on any disk.
const maxDepth = 40

// Check validates the page structure and key order of a file, so that bbolt can read it safely. bbolt's own check is
// not enough, because it trusts the lengths in the file. Check uses one bit of memory per page.
func Check(r io.ReaderAt, size int64) error {
	c := checker{r: r}
	root, err := c.readMeta(size)
	if err != nil {
		return fmt.Errorf("bolt: %w", err)
	}
	c.seen = make([]uint64, c.pages/64+1)
	if err := c.checkPage(root, 0, true, nil); err != nil {
		return fmt.Errorf("bolt: %w", err)
	}
	return nil
}

type checker struct {
	r        io.ReaderAt
	pageSize uint64
	pages    uint64
	seen     []uint64
}

// readMeta reads the newest valid meta page. It sets c.pages and c.pageSize, and returns the root page.
func (c *checker) readMeta(size int64) (root uint64, err error) {
	var txid uint64
	found := false
	// The two meta pages are at offset 0 and at an offset of one page. The page size is stored in the meta pages
	// themselves, and the first meta page might be damaged. So try every common page size as the offset of the second
	// meta page.
	for _, at := range []int64{0, 1 << 10, 2 << 10, PageSize, 8 << 10, 16 << 10, 32 << 10, 64 << 10} {
		b := make([]byte, headerLen+metaLen)
		if _, err := c.r.ReadAt(b, at); err != nil {
			continue
		}
		m := b[headerLen:]
		sum := fnv.New64a()
		_, _ = sum.Write(m[:metaLen-8])
		pageSize := uint64(binary.LittleEndian.Uint32(m[8:]))
		if binary.LittleEndian.Uint32(m) != magic || binary.LittleEndian.Uint32(m[4:]) != version ||
			sum.Sum64() != binary.LittleEndian.Uint64(m[metaLen-8:]) || pageSize < 1<<10 || pageSize > 64<<10 ||
			(at != 0 && uint64(at) != pageSize) {
			continue
		}
		if id := binary.LittleEndian.Uint64(m[48:]); !found || id > txid {
			found = true
			txid = id
			root = binary.LittleEndian.Uint64(m[16:])
			c.pages = binary.LittleEndian.Uint64(m[40:])
			c.pageSize = pageSize
		}
	}
	switch {
	case !found:
		return 0, errors.New("the file has no valid meta page")
	case c.pages > uint64(size)/c.pageSize:
		return 0, fmt.Errorf("the file was cut short: %d bytes cannot hold %d pages of %d bytes", size, c.pages, c.pageSize)
	}
	return root, nil
}

// readPage returns the content of a page and its overflow pages, and marks these pages as seen. The content may lack
// trailing padding.
func (c *checker) readPage(id uint64) ([]byte, error) {
	if id < 2 || id >= c.pages {
		return nil, fmt.Errorf("page %d is out of range", id)
	}
	b := make([]byte, c.pageSize)
	if _, err := c.r.ReadAt(b, int64(id*c.pageSize)); err != nil {
		return nil, err
	}
	overflowPages := uint64(binary.LittleEndian.Uint32(b[12:]))
	if got := binary.LittleEndian.Uint64(b); got != id || overflowPages >= c.pages-id {
		return nil, fmt.Errorf("page %d has an invalid header: page number %d, %d overflow pages", id, got, overflowPages)
	}
	for p := id; p <= id+overflowPages; p++ {
		if c.seen[p/64]&(1<<(p%64)) != 0 {
			return nil, fmt.Errorf("page %d is referenced twice", p)
		}
		c.seen[p/64] |= 1 << (p % 64)
	}
	for overflowPages > 0 {
		// The page continues in overflow pages. These can be huge and mostly padding, so read only the part that holds
		// data.
		usedLen := min(usedBytes(b), (1+overflowPages)*c.pageSize)
		if usedLen <= uint64(len(b)) {
			break
		}
		b = make([]byte, usedLen)
		if _, err := c.r.ReadAt(b, int64(id*c.pageSize)); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// usedBytes returns how many bytes of the page b are in use.
func usedBytes(b []byte) uint64 {
	kind := binary.LittleEndian.Uint16(b[8:])
	count := int(binary.LittleEndian.Uint16(b[10:]))
	end := headerLen + count*elementLen
	usedLen := uint64(end)
	for offset := headerLen; offset < end && offset+elementLen <= len(b); offset += elementLen {
		at, keyLen, valueLen := element(kind, b[offset:])
		usedLen = max(usedLen, uint64(offset)+uint64(at)+uint64(keyLen)+uint64(valueLen))
	}
	return usedLen
}

// element decodes the page element e. It returns the offset from e to its key, and the lengths of the key and value.
func element(kind uint16, e []byte) (at, keyLen, valueLen uint32) {
	if kind == kindLeaf {
		return binary.LittleEndian.Uint32(e[4:]), binary.LittleEndian.Uint32(e[8:]), binary.LittleEndian.Uint32(e[12:])
	}
	return binary.LittleEndian.Uint32(e), binary.LittleEndian.Uint32(e[4:]), 0
}

// checkPage checks the given page and its subtree. parentKey is the key under which the parent refers to the page.
// inNameTree is true if the page belongs to the tree of bucket names.
func (c *checker) checkPage(id uint64, depth int, inNameTree bool, parentKey []byte) error {
	b, err := c.readPage(id)
	if err == nil && depth > maxDepth {
		err = errors.New("the tree is too deep")
	}
	if err != nil {
		return err
	}
	return c.checkElements(fmt.Sprintf("page %d", id), b, depth, inNameTree, parentKey)
}

// checkElements checks the elements of a page. The page may be stored inline in a bucket's value.
func (c *checker) checkElements(name string, b []byte, depth int, inNameTree bool, parentKey []byte) error {
	if len(b) < headerLen {
		return fmt.Errorf("%s is too short for a page header: got %d bytes", name, len(b))
	}
	kind := binary.LittleEndian.Uint16(b[8:])
	count := int(binary.LittleEndian.Uint16(b[10:]))
	if headerLen+count*elementLen > len(b) || (kind != kindLeaf && kind != kindBranch) || (kind == kindBranch && count == 0) {
		return fmt.Errorf("%s has an invalid header: kind %d, %d elements", name, kind, count)
	}
	last := parentKey
	for i := range count {
		e := b[headerLen+i*elementLen:]
		at, keyLen, valueLen := element(kind, e)
		if uint64(at)+uint64(keyLen)+uint64(valueLen) > uint64(len(e)) || keyLen == 0 || keyLen > maxKey {
			return fmt.Errorf("%s: element %d has an invalid offset or length", name, i)
		}
		key := e[at : at+keyLen]
		if order := bytes.Compare(last, key); last != nil && (order > 0 || (order == 0 && i > 0)) {
			return fmt.Errorf("%s: keys are out of order: %x follows %x", name, key, last)
		}
		last = key
		var err error
		switch {
		case kind == kindBranch:
			err = c.checkPage(binary.LittleEndian.Uint64(e[8:]), depth+1, inNameTree, key)
		case binary.LittleEndian.Uint32(e)&flagBucket != 0:
			err = c.checkBucket(e[at+keyLen:at+keyLen+valueLen], depth+1, inNameTree)
		case inNameTree:
			err = fmt.Errorf("%s: element %d is not a bucket", name, i)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkBucket checks the bucket that the given value describes. A small bucket's page is stored inline in that value.
func (c *checker) checkBucket(value []byte, depth int, allowed bool) error {
	if len(value) < 16 || !allowed {
		return fmt.Errorf("truncated or unexpected bucket (%d bytes)", len(value))
	}
	if root := binary.LittleEndian.Uint64(value); root != 0 {
		return c.checkPage(root, depth, false, nil)
	}
	if inlinePage := value[16:]; len(inlinePage) < headerLen || binary.LittleEndian.Uint16(inlinePage[8:]) != kindLeaf {
		return errors.New("an inline bucket has no leaf page")
	}
	return c.checkElements("an inline bucket", value[16:], depth, false, nil)
}
