package controlplanes

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/pebbledash/pebbledash/storage/route"
)

// Quotas holds the quotas of control planes, in bytes. The entry for "" applies to each control plane that has no
// entry. 0 means no quota.
type Quotas map[route.Prefix]int64

// ParseQuotas parses a list such as "1073741824,/large#4294967296".
func ParseQuotas(text string) (Quotas, error) {
	if strings.TrimSpace(text) == "" {
		return nil, nil
	}
	quotas := Quotas{}
	for item := range strings.SplitSeq(text, ",") {
		var prefix route.Prefix
		name, number, isNamed := strings.Cut(item, "#")
		if !isNamed {
			number = item
		}
		n, err := strconv.ParseInt(strings.TrimSpace(number), 10, 64)
		if name = strings.TrimSpace(name); err != nil || n < 0 || name == "" {
			return nil, fmt.Errorf("%q is not a number of bytes or prefix#bytes, as in 1073741824,/large#4294967296", item)
		}
		if isNamed {
			if prefix, err = route.ParsePrefix(name); err != nil {
				return nil, errors.Unwrap(err)
			}
		}
		if _, ok := quotas[prefix]; ok {
			return nil, fmt.Errorf("%q repeats an earlier quota; remove one of the two", item)
		}
		quotas[prefix] = n
	}
	return quotas, nil
}

func (q Quotas) of(prefix route.Prefix) int64 {
	if n, ok := q[prefix]; ok {
		return n
	}
	return q[""]
}
