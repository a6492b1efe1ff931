package console

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// pageLength is the maximum number of entries on a page.
const pageLength = 200

// entry is a key or a folder. A folder is a prefix that ends with a slash.
type entry struct {
	Name, Key string
	IsFolder  bool
	// Count is the number of keys in the entry, and Bytes is the approximate size of their values. Both are 0 if the
	// keys were not counted.
	Count, Bytes int64
	// IsLowerBound is set if Count and Bytes are only lower bounds.
	IsLowerBound bool
	// Created and Changed are in milliseconds since 1970, or 0 if they are not known.
	Created, Changed int64
	// create and mod are the revisions at which the key was created and last modified.
	create, mod int64
}

type keysPage struct {
	problem
	Readable    []link
	Prefix      string
	Breadcrumbs []entry // the enclosing folders
	Entries     []entry
	NextAfter   string // the name of the last entry if another page follows, or else empty
	After       string
	Moment      pageMoment
	// Filters prefills the search form with the resource and namespace being browsed.
	Filters search.Query
	// Total holds the sums over all entries.
	Total entry
	// HasKeys is set if at least one entry is a key rather than a folder.
	HasKeys bool
}

// prefixEnd returns the end of the range of a prefix, as in etcd's API.
func prefixEnd(prefix string) []byte { return []byte(clientv3.GetPrefixRangeEnd(prefix)) }

func (c *console) keys(r *http.Request) (string, any, error) {
	q := r.URL.Query()
	p := &keysPage{Prefix: q.Get("prefix"), After: q.Get("after"), Readable: readableLinks(r, "keys", "prefix")}
	if !q.Has("prefix") {
		p.Prefix = c.firstPrefix(r, c.prefix.Root())
	}
	err := c.fillKeys(r, p)
	if err != nil {
		err = p.capture(err)
	}
	return "Keys", p, err
}

func (c *console) fillKeys(r *http.Request, p *keysPage) (err error) {
	if p.Moment, err = c.parsePageMoment(r, "keys", field{"prefix", p.Prefix}); err != nil {
		return err
	}
	p.Breadcrumbs = foldersOf(p.Prefix)
	at, end := scope{Prefix: p.Prefix}.keys()
	if p.After != "" {
		at = keyAfter(p.Prefix, p.After)
	}
	l := lister{prefix: p.Prefix, nextKey: at, end: end}
	if p.Moment.isNow() {
		err = c.listCurrent(r.Context(), &l)
	} else {
		err = c.listAt(r, &p.Moment, &l)
	}
	if err != nil {
		return err
	}
	p.Entries = l.all
	p.NextAfter = l.nextAfter
	for i := range p.Entries {
		e := &p.Entries[i]
		if err := c.fillTimes(r.Context(), e); err != nil {
			return err
		}
		p.HasKeys = p.HasKeys || !e.IsFolder
		p.Total.Count += e.Count
		p.Total.Bytes += e.Bytes
		p.Total.IsLowerBound = p.Total.IsLowerBound || e.IsLowerBound
	}
	if at := search.ObjectRefOf(c.prefix, []byte(p.Prefix)); at.Path != nil {
		p.Filters = search.Query{Kinds: search.ResourceName(c.prefix, string(at.Path)), Namespace: string(at.Namespace)}
	}
	return nil
}

// maxFolders is the maximum number of links to enclosing folders. Each link repeats the prefix, so without a limit the
// page would grow with the square of the prefix's length.
const maxFolders = 32

// foldersOf returns the folders that enclose a prefix. For "/a/b/c", these are "/a/" and "/a/b/". If there are more
// than maxFolders, it returns the deepest ones.
func foldersOf(prefix string) (all []entry) {
	for i := range prefix {
		if prefix[i] == '/' && i > 0 {
			folder := prefix[:i+1]
			name := folder[strings.LastIndexByte(folder[:i], '/')+1:]
			all = append(all, entry{Name: name, Key: folder, IsFolder: true})
		}
	}
	return all[max(0, len(all)-maxFolders):]
}

// describe fills in an entry's size, revisions and creation time from a version of its key.
func (e *entry) describe(value []byte, create, mod int64) {
	e.Count = 1
	e.Bytes = int64(len(value))
	e.create = create
	e.mod = mod
	// Use the creation time in the object's metadata. If there is none, fillTimes later derives one from e.create.
	plain, _ := objects.Decompress(value)
	if metadata, _ := objects.MetadataOf(plain); !metadata.Created.IsZero() {
		e.Created = metadata.Created.UnixMilli()
	}
}

// fillTimes computes e.Changed from e.mod. If e.Created is not set, it also computes e.Created from e.create.
func (c *console) fillTimes(ctx context.Context, e *entry) (err error) {
	if e.mod > 0 {
		e.Changed, err = c.revisionTime(ctx, e.mod)
	}
	if err == nil && e.create > 0 && e.Created == 0 {
		e.Created, err = c.revisionTime(ctx, e.create)
	}
	return err
}

// keyAfter returns the key at which a listing continues after prefix+name. If name is a folder (ends with "/"), the
// result is past all keys in the folder.
func keyAfter(prefix, name string) []byte {
	if name != "/" && strings.HasSuffix(name, "/") { // A lone slash is a key; see lister.add.
		return prefixEnd(prefix + name)
	}
	return append([]byte(prefix+name), 0)
}

// lister lists the keys and folders right below a prefix.
type lister struct {
	prefix string
	// nextKey is the key at which to continue, or nil once the page is complete.
	nextKey []byte
	// end is the range end, as in a Range request.
	end []byte
	all []entry
	// keyBytes is the total length of the keys in all.
	keyBytes int
	// nextAfter is the name of this page's last entry. It is set only if another page follows.
	nextAfter string
}

// add appends the given key, or the subfolder that contains it, to the page. It returns false if the page is full.
func (l *lister) add(key []byte) bool {
	if len(l.all) == pageLength || l.keyBytes > maxKeyBytes {
		l.nextAfter = l.all[len(l.all)-1].Name
		l.nextKey = nil
		return false
	}
	name := string(key[len(l.prefix):])
	e := entry{Name: name, Key: string(key)}
	// Show "shop/web" as the folder "shop/". A leading slash does not count, so "/registry/pods" becomes "/registry/".
	if i := strings.IndexByte(name[min(1, len(name)):], '/'); i >= 0 {
		e.Name = name[:i+2]
		e.Key = l.prefix + e.Name
		e.IsFolder = true
	}
	l.all = append(l.all, e)
	l.keyBytes += len(key)
	l.nextKey = keyAfter(l.prefix, e.Name)
	if (len(l.nextKey) == 1 && l.nextKey[0] == 0) || (len(l.end) != 1 && bytes.Compare(l.nextKey, l.end) >= 0) {
		l.nextKey = nil
	}
	return true
}

const (
	// maxCountTime limits the time that a page spends counting the keys in its folders.
	maxCountTime = 500 * time.Millisecond
	// keysPerTimeCheck is the number of keys counted between two checks of the time limit.
	keysPerTimeCheck = 250
)

// listCurrent lists the current keys under l.prefix, like a directory. Keys in subfolders are only counted.
func (c *console) listCurrent(ctx context.Context, l *lister) error {
	began := c.Clock.Now()
	var kv mvccpb.KeyValue
	next := func(cursor mvcc.Cursor) error {
		if key := cursor.Key(); !l.isInLast(key) && (l.nextKey == nil || !l.add(key)) {
			return errStopScan
		}
		e := &l.all[len(l.all)-1]
		if !e.IsFolder {
			err := cursor.BorrowKV(&kv, false)
			e.describe(kv.Value, kv.CreateRevision, kv.ModRevision)
			return err
		}
		if e.IsLowerBound = e.Count > 0 && e.Count%keysPerTimeCheck == 0 && c.Clock.Since(began) > maxCountTime; e.IsLowerBound {
			return errStopScan
		}
		e.Count++
		e.Bytes += search.ValueSize(cursor)
		return nil
	}
	for l.nextKey != nil {
		if err := c.scan(ctx, l.nextKey, l.end, next); !errors.Is(err, errStopScan) {
			return err
		}
	}
	return nil
}

// isInLast reports whether the last entry is a folder that contains key.
func (l *lister) isInLast(key []byte) bool {
	if len(l.all) == 0 {
		return false
	}
	last := &l.all[len(l.all)-1]
	return last.IsFolder && len(key) >= len(last.Key) && string(key[:len(last.Key)]) == last.Key
}

// maxSkipped limits how many keys of a subfolder a listing reads and discards. The listing needs only the subfolder's
// name, so after this many keys it jumps past the subfolder.
const maxSkipped = 20

// listAt lists the keys that existed at the past time or revision t.
func (c *console) listAt(r *http.Request, t *pageMoment, l *lister) error {
	for l.nextKey != nil {
		req := &member.VersionsRequest{Key: l.nextKey, End: l.end, From: t.moment, To: t.moment, SmallBatches: true}
		skipped := 0
		err := c.History(r.Context(), callerOf(r), req, t.pin, func(v *historypb.Version) error {
			if l.nextKey != nil && bytes.Compare(v.Key, l.nextKey) < 0 {
				if skipped++; skipped > maxSkipped {
					return errStopScan
				}
				return nil
			}
			if l.nextKey == nil || !l.add(v.Key) {
				return errStopScan
			}
			if e := &l.all[len(l.all)-1]; !e.IsFolder {
				e.describe(v.Value, v.CreateRevision, v.Revision)
			}
			skipped = 0
			return nil
		})
		if !errors.Is(err, errStopScan) {
			return err
		}
	}
	return nil
}
