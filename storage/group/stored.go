package group

import (
	"fmt"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// DecodeReplicas decodes the configuration row that mvcc.Store.ConfState returns.
func DecodeReplicas(row []byte) (Replicas, error) {
	conf := &raftpb.ConfState{}
	if err := proto.Unmarshal(row, conf); err != nil {
		return Replicas{}, fmt.Errorf("group: cannot decode the stored raft configuration: %w", err)
	}
	return replicasOf(conf), nil
}
