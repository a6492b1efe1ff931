package operators

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
)

// Shares returns two rankings for the given resources: the namespaces that store the most bytes, and the field managers
// with the most writes since the last compaction. The figures come from the latest scan of all stored versions.
//
// REQUIRES: the user is permitted to see these resources.
func (s *Server) Shares(resources []string) (namespaces, managers []v1alpha1.Share) {
	counted := s.counter.tallies.Load()
	if counted == nil {
		return nil, nil
	}
	add := func(to, all map[string]*v1alpha1.Share) {
		for _, part := range all {
			sum := share(to, part.Name)
			sum.Keys += part.Keys
			sum.Bytes += part.Bytes
			sum.Writes += part.Writes
		}
	}
	total := tally{namespaces: map[string]*v1alpha1.Share{}, managers: map[string]*v1alpha1.Share{}}
	for _, name := range resources {
		add(total.namespaces, (*counted)[name].namespaces)
		add(total.managers, (*counted)[name].managers)
	}
	return total.rankings()
}

// rankings returns the namespaces with the most bytes, and the field managers with the most writes.
func (t *tally) rankings() (namespaces, managers []v1alpha1.Share) {
	return largest(t.namespaces, func(s *v1alpha1.Share) int64 { return s.Bytes }),
		largest(t.managers, func(s *v1alpha1.Share) int64 { return s.Writes })
}

// share returns shares[name], creating it if needed. It returns nil if name is empty.
func share(shares map[string]*v1alpha1.Share, name string) *v1alpha1.Share {
	if name == "" {
		return nil
	}
	s := shares[name]
	if s == nil {
		s = &v1alpha1.Share{Name: name}
		shares[name] = s
	}
	return s
}

// largest returns the entries with the highest metric, in descending order. It returns at most maxShares entries.
func largest(shares map[string]*v1alpha1.Share, metric func(*v1alpha1.Share) int64) []v1alpha1.Share {
	all := make([]v1alpha1.Share, 0, len(shares))
	for _, s := range shares {
		all = append(all, *s)
	}
	slices.SortFunc(all, func(a, b v1alpha1.Share) int {
		return cmp.Or(cmp.Compare(metric(&b), metric(&a)), strings.Compare(a.Name, b.Name))
	})
	return all[:min(len(all), maxShares)]
}
