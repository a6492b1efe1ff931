package group

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// Replicas lists the members that have a replica of a group.
type Replicas struct {
	Voters, Learners []uint64
}

// Has reports whether the member with the given ID is a voter or a learner.
func (r Replicas) Has(id uint64) bool {
	return slices.Contains(r.Voters, id) || slices.Contains(r.Learners, id)
}

// Without returns a copy of r without the given member.
func (r Replicas) Without(id uint64) Replicas {
	not := func(ids []uint64) []uint64 {
		return slices.DeleteFunc(slices.Clone(ids), func(i uint64) bool { return i == id })
	}
	return Replicas{not(r.Voters), not(r.Learners)}
}

// Alone reports whether at most one member has a replica.
func (r Replicas) Alone() bool { return len(r.Voters)+len(r.Learners) <= 1 }

// Equal reports whether r and s have the same voters and the same learners.
func (r Replicas) Equal(s Replicas) bool {
	return slices.Equal(r.Voters, s.Voters) && slices.Equal(r.Learners, s.Learners)
}

// Replicas returns the applied configuration of the group, or the snapshot's configuration while a snapshot is being
// restored. The caller must not modify it.
func (g *Group) Replicas() Replicas { return *g.replicas.Load() }

func replicasOf(c *raftpb.ConfState) Replicas {
	sorted := func(ids []uint64) []uint64 { return slices.Sorted(slices.Values(ids)) }
	return Replicas{sorted(c.GetVoters()), sorted(c.GetLearners())}
}

// digest identifies a configuration by the FNV-1a hash of its members. The hash is part of the log's format.
func (r Replicas) digest() uint64 {
	h := fnv.New64a()
	for _, ids := range [...][]uint64{r.Voters, {0}, r.Learners} {
		for _, id := range ids {
			_, _ = h.Write(binary.BigEndian.AppendUint64(nil, id))
		}
	}
	return h.Sum64()
}

// DecodeReplicas decodes the configuration row that mvcc.Store.ConfState returns.
func DecodeReplicas(row []byte) (Replicas, error) {
	conf := &raftpb.ConfState{}
	if err := proto.Unmarshal(row, conf); err != nil {
		return Replicas{}, fmt.Errorf("group: cannot decode the stored raft configuration: %w", err)
	}
	return replicasOf(conf), nil
}
