package mvcc

import (
	"iter"
	"math/bits"
)

// GroupSet is a set of groups, stored as a bit mask. Bit n stands for the group with ID n.
type GroupSet uint64

// OnlyCore is the set that contains only core.
const OnlyCore GroupSet = 1 << CoreGroup

// With returns the set with g in it.
func (s GroupSet) With(g GroupID) GroupSet { return s | 1<<g }

// Without returns the set without g.
func (s GroupSet) Without(g GroupID) GroupSet { return s &^ (1 << g) }

// Has reports whether g is in the set.
func (s GroupSet) Has(g GroupID) bool { return s>>g&1 == 1 }

// All returns the groups in the order of their ids.
func (s GroupSet) All() iter.Seq[GroupID] {
	return func(yield func(GroupID) bool) {
		for ; s != 0; s &= s - 1 {
			if !yield(GroupID(bits.TrailingZeros64(uint64(s)))) {
				return
			}
		}
	}
}

// Only returns the only group in the set. ok is false unless the set contains exactly one group.
func (s GroupSet) Only() (g GroupID, ok bool) {
	return GroupID(bits.TrailingZeros64(uint64(s))), s != 0 && s&(s-1) == 0
}
