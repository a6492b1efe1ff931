package sim

import (
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// Collect runs a streamed read of r, and assembles the streamed keys into one result. It returns an error if the result
// does not match the totals that the stream announced ([evaluate.Extent]).
func Collect(r *evaluate.Range, stream func(*evaluate.Walk) (evaluate.Result, error)) (evaluate.Result, error) {
	var said *evaluate.Extent
	var kvs []*mvccpb.KeyValue
	var size int64
	res, err := stream(&evaluate.Walk{
		Begin: func(e evaluate.Extent) error {
			said = &e
			return nil
		},
		Take: func(kv *mvccpb.KeyValue) error {
			kvs = append(kvs, proto.CloneOf(kv))
			size += 1 + int64(protowire.SizeBytes(proto.Size(kv)))
			return nil
		},
	})
	if err != nil || said == nil {
		return res, err
	}
	// The range has announced its size before streaming its keys. That size must not be below the real one, and may
	// exceed it by at most MaxExcess bytes per key. For a keys-only range any excess is allowed, because the announced
	// size may count the values too.
	n := int64(len(kvs))
	if said.Revision != res.Revision || said.Keys != n || said.Count != res.Count || size > said.Bytes ||
		said.Bytes > size+evaluate.MaxExcess*n && !r.KeysOnly {
		return res, fmt.Errorf("sim: a streamed range does not match its announced totals: "+
			"got %d of %d keys (%d bytes) at revision %d, want %+v", n, res.Count, size, res.Revision, *said)
	}
	res.KVs = kvs
	return res, nil
}
