package corpus

import "math/rand/v2"

// Population is an endless supply of numbered copies of a resource's objects. It stores nothing for a copy, so it can
// stand for millions. It is immutable.
type Population struct {
	// starts lists all recorded versions. A copy begins its life at one of them, so that the copies always have the
	// sizes of the corpus, however often they are updated.
	starts []start
}

type start struct {
	object  *Object
	version int
}

// LoadPopulation returns the copies of the objects whose keys begin with prefix.
func LoadPopulation(prefix string) (*Population, error) {
	objects, err := Load(prefix)
	if err != nil {
		return nil, err
	}
	p := &Population{}
	for _, o := range objects {
		for version := range o.versions {
			p.starts = append(p.starts, start{o, version})
		}
	}
	return p, nil
}

// Value returns copy i after a number of updates, in a new slice. An update leads to the next recorded version, or from
// the last one to the first. The same arguments always give the same bytes.
func (p *Population) Value(i, updates int) []byte {
	random := rand.New(rand.NewPCG(uint64(i), uint64(len(p.starts))))
	s := p.starts[random.IntN(len(p.starts))]
	c := s.object.Copy(random)
	return c.Value((s.version + updates) % c.Versions())
}
