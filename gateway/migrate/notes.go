package migrate

import (
	"context"
	"encoding/json"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/route"
)

// A move has two keys at the destination: one of these, followed by Resource.Prefix. They are ordinary keys, so that one
// transaction can compare them, and write them with the resource's keys. They are part of the file format.
const (
	// notePrefix begins the key whose value is a [Move].
	notePrefix = "pebbledash/moves"
	// ownerPrefix begins the key that names the only process that may write. It is deleted at the end.
	ownerPrefix = "pebbledash/movers"
)

// A Move is the destination's note about a resource that is copied by itself. Its JSON form is part of the file format.
type Move struct {
	// Name and Prefix are those of the [Resource].
	Name   string `json:"name"`
	Prefix string `json:"prefix"`
	// Source is a URL of the cluster with the ID SourceID.
	Source   string `json:"source"`
	SourceID uint64 `json:"sourceID"`
	// Checked is a revision of the destination up to which no client has written the resource. Of the later revisions, only that of
	// the note itself is the move's.
	Checked int64 `json:"checked"`
	// FinalRevision is the source's revision at the end of the move, or 0 before that.
	FinalRevision int64 `json:"finalRevision,omitempty"`
	// Keys is the number of keys at the end of the move.
	Keys int64 `json:"keys,omitempty"`
	// UnleasedKeys is how many of them had no lease.
	UnleasedKeys int64 `json:"unleasedKeys,omitempty"`
}

func decodeMove(kv *mvccpb.KeyValue) (note Move, err error) {
	if err := json.Unmarshal(kv.Value, &note); err != nil {
		return note, fmt.Errorf("the destination's key %q is no note of a move: %w", kv.Key, err)
	}
	return note, nil
}

// startOverAdvice says how to remove a resource and its note from the destination.
func startOverAdvice(prefix string) string {
	return fmt.Sprintf(`make sure that no kube-apiserver needs the destination's keys, and run "etcdctl del --prefix %s" and "etcdctl del %s" there`,
		prefix, notePrefix+prefix)
}

// Moves lists the moves into a cluster that were noted after the given revision, sorted by their prefixes.
func Moves(ctx context.Context, to Endpoint, after int64) (all []Move, err error) {
	c, _, err := firstAnswering(ctx, to)
	if err != nil {
		return nil, err
	}
	defer c.close()
	first := []byte(notePrefix + "/")
	r, err := c.kv.Range(ctx, &pb.RangeRequest{Key: first, RangeEnd: route.PathEnd(first), MinModRevision: after + 1})
	for _, kv := range r.GetKvs() {
		note, err := decodeMove(kv)
		if err != nil {
			return nil, err
		}
		all = append(all, note)
	}
	return all, err
}
