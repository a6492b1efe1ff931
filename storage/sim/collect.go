package sim

import (
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// Collect runs a streaming read of the range r, and gathers all keys into one result. A stream announces its size
// before the first key, and Collect checks that the announcement was right.
func Collect(r *evaluate.Range, stream func(*evaluate.Walk) (evaluate.Result, error)) (evaluate.Result, error) {
	var announced *evaluate.Extent
	var kvs []*mvccpb.KeyValue
	var size int64
	res, err := stream(&evaluate.Walk{
		Begin: func(e evaluate.Extent) error {
			announced = &e
			return nil
		},
		Take: func(kv *mvccpb.KeyValue) error {
			kvs = append(kvs, proto.CloneOf(kv))
			size += 1 + int64(protowire.SizeBytes(proto.Size(kv)))
			return nil
		},
	})
	if err != nil || announced == nil {
		return res, err
	}
	// The announced size may be too high by up to MaxOverestimatePerKey per key. Keys-only ranges are exempt from this
	// limit, because their announced size may include the values.
	n := int64(len(kvs))
	if announced.Revision != res.Revision || announced.Keys != n || announced.Count != res.Count || size > announced.Bytes ||
		(announced.Bytes > size+evaluate.MaxOverestimatePerKey*n && !r.KeysOnly) {
		return res, fmt.Errorf("sim: a streamed range does not match its announced totals: "+
			"got keys=%d count=%d bytes=%d revision=%d, announced %+v", n, res.Count, size, res.Revision, *announced)
	}
	res.KVs = kvs
	return res, nil
}
