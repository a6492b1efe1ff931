package search

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// finder holds the state of one search.
type finder struct {
	*Searcher
	request *searchpb.FindRequest
	matcher *matcher
	found   *searchpb.FindResponse

	resources, namespaces tally
	// responseBytes and explainedBytes count toward maxResponseBytes and maxExplainedBytes.
	responseBytes, explainedBytes int
	// ref is the parsed form of the current key.
	ref ObjectRef
	// kv holds the current key's value, once finder.consider has read it from the cursor.
	kv mvccpb.KeyValue
}

func (f *finder) run(ctx context.Context, q Query, visible Visible) (err error) {
	var paths []string
	for kind := range strings.FieldsFuncSeq(q.Kinds, func(r rune) bool { return r == ',' || r == ' ' }) {
		kindPaths, err := f.Searcher.resources(ctx, kind, visible)
		if err != nil {
			return err
		}
		paths = append(paths, kindPaths...)
	}
	if f.matcher, err = newMatcher(q, paths); err != nil {
		return err
	}
	wanted := func(key []byte) (bool, error) {
		if f.ref = ObjectRefOf(f.prefix, key); !f.matcher.wants(f.ref) {
			return false, nil
		}
		return visible(key)
	}
	key, end := f.span(paths, q.Namespace)
	f.found.Revision, err = f.source.Scan(ctx, key, end, f.request.Serializable, filterVisible(ctx, wanted, f.consider))
	if err == nil && f.found.Count == 0 && q.Namespace != "" {
		return f.checkNamespace(ctx, q.Namespace, visible)
	}
	return err
}

// span returns one key range that covers all the given resources, so that they are read at the same revision.
func (f *finder) span(paths []string, namespace string) (key, end []byte) {
	if len(paths) == 0 {
		if f.prefix == f.planes.Configured() || f.planes.Count() <= 1 {
			return []byte{0}, []byte{0} // Include the keys of clients other than Kubernetes.
		}
		paths = []string{""}
		namespace = ""
	}
	var prefixes []string
	for _, path := range paths {
		prefixes = append(prefixes, f.keyPrefix(strings.TrimPrefix(path+"/"+namespace, "/")))
	}
	return []byte(slices.Min(prefixes)), route.PathEnd([]byte(slices.Max(prefixes)))
}

// consider adds the cursor's key to the response if it matches.
func (f *finder) consider(c mvcc.Cursor) error {
	key := c.Key()
	prefixLen := 0
	if f.ref.Path != nil {
		prefixLen = len(strings.TrimSuffix(string(f.prefix), "/")) + 1
	}
	needsValue := f.matcher.needsValue(key, prefixLen)
	if len(f.matcher.missingWords) > 0 && IsSecretKey(f.planes, f.prefix, key) {
		return nil
	}
	isAfter := bytes.Compare(key, f.request.After) > 0
	isListed := isAfter && int64(len(f.found.Objects)) < cmp.Or(f.request.Limit, DefaultLimit) && f.responseBytes < maxResponseBytes
	size := ValueSize(c)
	var plain []byte
	if needsValue || isListed {
		err := c.BorrowKV(&f.kv, false)
		if err != nil {
			return err
		}
		size = int64(len(f.kv.Value))
		if plain, err = objects.Decompress(f.kv.Value); err != nil && needsValue {
			f.found.Unreadable++
			return nil
		}
		if needsValue && !f.matcher.matches(plain) {
			return nil
		}
	}
	f.found.Count++
	f.found.Bytes += size
	f.resources.add(f.ref.Path)
	f.namespaces.add(f.ref.Namespace)
	if isListed {
		f.addResult(plain)
	} else if isAfter {
		f.found.More = true
	}
	return nil
}

// ValueSize estimates the size of the cursor's value without reading it. The result may be a few bytes too high.
func ValueSize(c mvcc.Cursor) int64 {
	const leastOverhead = 12 // the smallest size of a KeyValue's tags, lengths and revisions
	return int64(max(0, c.MaxSize()-len(c.Key())-leastOverhead))
}

// addResult adds the object in f.kv to the search response. The argument is the object's decompressed value.
func (f *finder) addResult(plain []byte) {
	text := func(b []byte) string { return strings.ToValidUTF8(string(b), "\ufffd") } // protobuf strings must be valid UTF-8
	o := &searchpb.Object{
		Key: bytes.Clone(f.kv.Key), Resource: text([]byte(f.nameOf(string(f.ref.Path)))), Namespace: text(f.ref.Namespace),
		Bytes: int64(len(f.kv.Value)), Revision: f.kv.ModRevision,
	}
	if f.ref.Path != nil {
		o.Name = text(f.ref.Name)
	}
	if metadata, _ := objects.MetadataOf(plain); !metadata.Created.IsZero() {
		o.Created = metadata.Created.UnixMilli()
	}
	// If a search word was found in the value rather than the key, show an excerpt of the value. This cannot expose a
	// Secret, because the values of Secrets are excluded from text search.
	if missing := f.matcher.missingWords; len(missing) > 0 && f.explainedBytes+len(plain) <= maxExplainedBytes {
		f.explainedBytes += len(plain)
		o.Match = text([]byte(explain(plain, missing[0].text)))
	}
	f.responseBytes += 40 + len(o.Key) + len(o.Resource) + len(o.Namespace) + len(o.Name) + len(o.Match)
	f.found.Objects = append(f.found.Objects, o)
}

// tally holds the number of matches per resource or per namespace.
type tally struct {
	counts map[string]*int64
	bytes  int
}

func (t *tally) add(name []byte) {
	if n := t.counts[string(name)]; n != nil {
		*n++
		return
	}
	if len(name) == 0 || t.bytes > maxTallyBytes {
		return
	}
	if t.counts == nil {
		t.counts = map[string]*int64{}
	}
	t.bytes += len(name) + 64
	t.counts[string(name)] = new(int64(1))
}

// largest returns the names with the most matches, at most maxShares of them. It returns nil if the tally has exceeded
// maxTallyBytes.
func (t *tally) largest(display func(string) string) (all []*searchpb.Share) {
	if t.bytes > maxTallyBytes {
		return nil
	}
	for name, n := range t.counts {
		all = append(all, &searchpb.Share{Name: strings.ToValidUTF8(display(name), "\ufffd"), Count: *n})
	}
	slices.SortFunc(all, func(a, b *searchpb.Share) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), strings.Compare(a.Name, b.Name))
	})
	return all[:min(len(all), maxShares)]
}
