package console

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/storage/member"
)

// pageLength is how many entries a page of keys has at most.
const pageLength = 200

// entry is a key, or all keys that begin with it: those end with a slash.
type entry struct {
	Name, Key string
	IsFolder  bool
}

type keysPage struct {
	Prefix  string
	Above   []entry // the folders that it is in
	Entries []entry
	More    string // the name behind which the next page begins
	After   string
	Then    then
}

// endOf returns the first key behind all that begin with prefix, as etcd's API has it.
func endOf(prefix string) []byte {
	end := []byte(prefix)
	for i := len(end) - 1; i >= 0; i-- {
		if end[i] < 0xff {
			end[i]++
			return end[:i+1]
		}
	}
	return []byte{0}
}

func (c *console) keys(r *http.Request) (string, any, error) {
	q := r.URL.Query()
	p := keysPage{Prefix: q.Get("prefix"), After: q.Get("after")}
	if !q.Has("prefix") {
		p.Prefix = c.root()
	}
	var err error
	if p.Then, err = c.then(r, "keys", field{"prefix", p.Prefix}); err != nil {
		return "", nil, err
	}
	start, end := []byte(p.Prefix), endOf(p.Prefix)
	if len(start) == 0 {
		start = []byte{0}
	}
	for i := range p.Prefix {
		if p.Prefix[i] == '/' && i > 0 {
			above := p.Prefix[:i+1]
			name := above[strings.LastIndexByte(above[:i], '/')+1:]
			p.Above = append(p.Above, entry{Name: name, Key: above, IsFolder: true})
		}
	}
	at := start
	if p.After != "" {
		at = behind(p.Prefix, p.After)
	}
	l := lister{prefix: p.Prefix, at: at, end: end}
	if p.Then.isNow() {
		err = c.listNow(r.Context(), &l)
	} else {
		err = c.listThen(r, &p.Then, &l)
	}
	p.Entries, p.More = l.all, l.more
	return "Keys", p, err
}

// behind returns the first key after an entry of a prefix.
func behind(prefix, name string) []byte {
	if strings.HasSuffix(name, "/") {
		return endOf(prefix + name)
	}
	return append([]byte(prefix+name), 0)
}

// lister lists the keys and folders right below a prefix.
type lister struct {
	prefix string
	// at is where the next entry may begin, nil behind the last; end is as in a Range.
	at, end []byte
	all     []entry
	// more is the last name, if there is more than fits on a page.
	more string
}

// add takes the next key. It returns false if there is no room for it.
func (l *lister) add(key []byte) bool {
	if len(l.all) == pageLength {
		l.more, l.at = l.all[pageLength-1].Name, nil
		return false
	}
	name := string(key[len(l.prefix):])
	e := entry{Name: name, Key: string(key)}
	// A name may begin with a slash itself.
	if i := strings.IndexByte(name[min(1, len(name)):], '/'); i >= 0 {
		e.Name = name[:i+2]
		e.Key, e.IsFolder = l.prefix+e.Name, true
	}
	l.all = append(l.all, e)
	l.at = behind(l.prefix, e.Name)
	if len(l.at) == 1 && l.at[0] == 0 || len(l.end) != 1 && bytes.Compare(l.at, l.end) >= 0 {
		l.at = nil
	}
	return true
}

// listNow looks at one key of each folder only.
func (c *console) listNow(ctx context.Context, l *lister) error {
	for l.at != nil {
		res, err := c.read(ctx, l.at, l.end, 1, true)
		if err != nil || len(res.KVs) == 0 {
			return err
		}
		l.add(res.KVs[0].Key)
	}
	return nil
}

// maxSkipped is how many keys of a folder are read to get behind it, before it is quicker to
// look for what follows.
const maxSkipped = 20

// listThen lists what there was.
func (c *console) listThen(r *http.Request, t *then, l *lister) error {
	for l.at != nil {
		ask, skipped := &member.VersionsRequest{Key: l.at, End: l.end, From: t.moment, To: t.moment, Few: true}, 0
		err := c.History(r.Context(), callerOf(r), ask, t.begin, func(v *historypb.Version) error {
			if l.at != nil && bytes.Compare(v.Key, l.at) < 0 {
				if skipped++; skipped > maxSkipped {
					return errEnough
				}
				return nil
			}
			if l.at == nil || !l.add(v.Key) {
				return errEnough
			}
			skipped = 0
			return nil
		})
		if err == nil {
			return nil
		}
		if !errors.Is(err, errEnough) {
			return err
		}
	}
	return nil
}
