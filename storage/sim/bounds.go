package sim

import (
	"cmp"
	"math"
	"slices"
)

// bounds computes the lowest and the highest revision at which a call could have taken effect.
type bounds struct {
	// byEnd has one element per call, sorted by end time. Each element holds the highest revision returned by that call
	// or by any call that ended earlier.
	byEnd []bound
	// byBegin has one element per call, sorted by start time. Each element holds the highest revision returned by that
	// call or by any call that started earlier. An unanswered call counts as math.MaxInt64.
	byBegin []bound
}

type bound struct {
	logicalTime, revision int64
	call                  *Call
}

func newBounds(calls []*Call) bounds {
	var b bounds
	for _, c := range calls {
		revision := c.Result.Revision
		if c.Unknown {
			revision = 0
		}
		b.byEnd = append(b.byEnd, bound{c.End, revision, c})
		if c.Unknown {
			revision = math.MaxInt64
		}
		b.byBegin = append(b.byBegin, bound{c.Begin, revision, c})
	}
	for _, bs := range [][]bound{b.byEnd, b.byBegin} {
		slices.SortFunc(bs, func(x, y bound) int { return cmp.Compare(x.logicalTime, y.logicalTime) })
		for i := 1; i < len(bs); i++ {
			if last := bs[i-1]; last.revision > bs[i].revision {
				bs[i].revision = last.revision
				bs[i].call = last.call
			}
		}
	}
	return b
}

// revisionRange returns the lowest and the highest revision at which c could have run.
func (b bounds) revisionRange(c *Call) (low, high int64) {
	return lastBoundBefore(b.byEnd, c.Begin).revision, lastBoundBefore(b.byBegin, c.End).revision
}

// newestBefore returns the call with the highest revision among those that ended before c began.
func (b bounds) newestBefore(c *Call) *Call { return lastBoundBefore(b.byEnd, c.Begin).call }

func lastBoundBefore(bs []bound, logicalTime int64) bound {
	i, _ := slices.BinarySearchFunc(bs, logicalTime, func(b bound, t int64) int { return cmp.Compare(b.logicalTime, t) })
	if i == 0 {
		return bound{}
	}
	return bs[i-1]
}
