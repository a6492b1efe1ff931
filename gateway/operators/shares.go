package operators

import (
	"cmp"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/storage/route"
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
	return sharesOf(*counted, resources)
}

// SharesFunc is like [Server.Shares].
type SharesFunc = func(resources []string) (namespaces, managers []v1alpha1.Share)

// PlaneResources returns the resources of one control plane that the caller may read, and a function for their rankings.
// The figures come from the scan for the latest list of storedresources. The list is nil if that scan lacks the control
// plane.
func (s *Server) PlaneResources(by gateway.Caller, prefix route.Prefix) (*v1alpha1.StoredResourceList, SharesFunc) {
	counted := s.counter.planeTallies.Load()
	if counted == nil || (*counted)[prefix] == nil {
		return nil, nil
	}
	list := new(v1alpha1.StoredResourceList)
	own := (*counted)[prefix]
	for name, t := range own {
		key := []byte(cmp.Or(t.keyPrefix, prefix.Root()))
		if end := route.PathEnd(key); by.MayRead(key, end) && by.RecheckRange(key, end) == nil {
			list.Items = append(list.Items, v1alpha1.StoredResource{ObjectMeta: metav1.ObjectMeta{Name: name}, Status: t.status})
		}
	}
	return list, func(resources []string) (_, _ []v1alpha1.Share) { return sharesOf(own, resources) }
}

func sharesOf(counted map[string]tally, resources []string) (namespaces, managers []v1alpha1.Share) {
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
		add(total.namespaces, counted[name].namespaces)
		add(total.managers, counted[name].managers)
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
