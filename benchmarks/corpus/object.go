package corpus

import (
	"bytes"
	"math/rand/v2"
	"regexp"
	"slices"
)

// The alphabets of IDs. Kubernetes generates names from nameAlphabet.
const (
	hexAlphabet   = "0123456789abcdef"
	nameAlphabet  = "bcdfghjklmnpqrstvwxz2456789"
	digitAlphabet = "0123456789"
)

// idKind describes how to find IDs. Each group of the pattern matches one.
type idKind struct {
	pattern  *regexp.Regexp
	alphabet string
}

// idKinds are, in this order: UIDs; digests and the IDs of containers; the names of nodes; the generated parts of the
// names of pods and of their tokens' volumes; and the last two numbers of IP addresses.
var idKinds = []idKind{
	{regexp.MustCompile(`([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})`), hexAlphabet},
	{regexp.MustCompile(`([0-9a-f]{64})`), hexAlphabet},
	{regexp.MustCompile(`worker-([0-9a-f]{8}-[0-9a-f]{5})`), hexAlphabet},
	{regexp.MustCompile(`-([` + nameAlphabet + `]{8,10})-([` + nameAlphabet + `]{5})`), nameAlphabet},
	{regexp.MustCompile(`kube-api-access-([` + nameAlphabet + `]{5})`), nameAlphabet},
	{regexp.MustCompile(`10+\.\d+\.(\d{2,3}\.\d{2,3})`), digitAlphabet},
}

// id is a text that each copy of an object replaces with a random one of the same length.
type id struct{ text, alphabet string }

// template is a key or a value, and the places of the IDs in it.
type template struct {
	data   []byte
	places []place
}

// place says that Object.ids[id] occurs at an offset.
type place struct{ offset, id int }

// Object is a recorded object with all its versions.
type Object struct {
	ids      []id
	key      template
	versions []template
}

func newObject(h *history) *Object {
	o := &Object{}
	// Nearly every ID is in the first or the last version, and searching all versions would be slow.
	for _, data := range [][]byte{[]byte(h.key), h.values[0], h.values[len(h.values)/2], h.values[len(h.values)-1]} {
		o.findIDs(data)
	}
	o.key = o.newTemplate([]byte(h.key))
	for _, value := range h.values {
		o.versions = append(o.versions, o.newTemplate(value))
	}
	return o
}

func (o *Object) findIDs(data []byte) {
	for _, kind := range idKinds {
		for _, match := range kind.pattern.FindAllSubmatch(data, -1) {
			for _, text := range match[1:] {
				if found := (id{string(text), kind.alphabet}); !slices.Contains(o.ids, found) {
					o.ids = append(o.ids, found)
				}
			}
		}
	}
}

func (o *Object) newTemplate(data []byte) template {
	t := template{data: data}
	for i, id := range o.ids {
		for offset := 0; ; offset += len(id.text) {
			skipped := bytes.Index(data[offset:], []byte(id.text))
			if skipped < 0 {
				break
			}
			offset += skipped
			t.places = append(t.places, place{offset, i})
		}
	}
	return t
}

func (t template) fill(ids [][]byte) []byte {
	data := bytes.Clone(t.data)
	for _, p := range t.places {
		copy(data[p.offset:], ids[p.id])
	}
	return data
}

// Copy is an object with its own key and IDs. An ID is the same in all versions of the copy.
type Copy struct {
	// Key is in the same resource and namespace as the original's.
	Key []byte

	original *Object
	ids      [][]byte
}

// Copy returns a new copy of the object.
func (o *Object) Copy(random *rand.Rand) *Copy {
	c := &Copy{original: o}
	for _, id := range o.ids {
		c.ids = append(c.ids, id.replacement(random))
	}
	c.Key = o.key.fill(c.ids)
	if len(o.key.places) == 0 {
		c.Key = append(c.Key, id{"-xxxxxxxxxx", nameAlphabet}.replacement(random)...)
	}
	return c
}

// replacement returns a random ID with the same length and punctuation.
func (i id) replacement(random *rand.Rand) []byte {
	text := []byte(i.text)
	for at, char := range text {
		if char != '-' && char != '.' {
			text[at] = i.alphabet[random.IntN(len(i.alphabet))]
		}
	}
	return text
}

// Versions returns the number of versions, which is at least 1.
func (c *Copy) Versions() int { return len(c.original.versions) }

// Value returns a version, counted from 0, in a new slice.
func (c *Copy) Value(version int) []byte { return c.original.versions[version].fill(c.ids) }
