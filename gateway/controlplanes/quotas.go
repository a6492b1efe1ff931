package controlplanes

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/pkg/flagtext"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Quotas holds the quotas of control planes, in bytes. The entry for "" applies to each control plane that has no
// entry. 0 means no quota.
type Quotas map[route.Prefix]int64

// ParseQuotas parses a list such as "1Gi,/large#4Gi". The last quota of a control plane counts.
func ParseQuotas(text string) (Quotas, error) {
	items, err := flagtext.ParseItems(text)
	if err != nil || len(items) == 0 {
		return nil, err
	}
	quotas := Quotas{}
	for _, item := range items {
		n, err := bytesize.Parse(item.Value)
		if err != nil {
			return nil, fmt.Errorf("%q is not a size or prefix#size, as in 1Gi,/large#4Gi", item.Text)
		}
		var prefix route.Prefix
		if item.Name != "" {
			if prefix, err = route.ParsePrefix(item.Name); err != nil {
				return nil, errors.Unwrap(err)
			}
		}
		quotas[prefix] = n
	}
	return quotas, nil
}

// minPlausibleBytes is less than a new control plane writes at its start.
const minPlausibleBytes = 8 << 10

// Warnings describes the quotas that no control plane fits. Such a size has most likely lost its unit.
func (q Quotas) Warnings() (all []string) {
	for _, prefix := range slices.Sorted(maps.Keys(q)) {
		if n := q[prefix]; n > 0 && n < minPlausibleBytes {
			all = append(all, fmt.Sprintf("a quota of %d bytes refuses nearly all writes of %s; add a unit, as in %dMi",
				n, cmp.Or(prefix, "the control planes"), n))
		}
	}
	return all
}

func (q Quotas) of(prefix route.Prefix) int64 {
	if n, ok := q[prefix]; ok {
		return n
	}
	return q[""]
}
