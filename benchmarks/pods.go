//go:build linux

package main

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/benchmarks/listing"
	"github.com/pebbledash/pebbledash/benchmarks/mix"
)

// podPageKeys is the size of the pages with which kube-apiserver fills its cache.
const podPageKeys = 10_000

// A single member also gets as many small values as pods, below smallRoot.
const (
	smallRoot       = "/registry/example.com/things"
	smallValueBytes = 100
)

var podsSheet = sheet{"pods", "random updates of real pods, with node leases, three watchers and compactions", "members", mixColumns}

// runPods measures writes, lists and a compaction on a store of pods. Random updates get little help from caches.
func runPods(ctx context.Context, t *turn) error {
	return withMixStore(ctx, t, func(s *mixStore) error {
		w := mix.OfPods(t.keys)
		w.PodUpdates = 1000
		if t.members > 1 {
			w.PodUpdates = 250
		}
		name := fmt.Sprint(t.members)
		if _, err := s.measureLoad(ctx, podsSheet, name, w, 0); err != nil {
			return err
		}
		// The run has left the versions of its second half.
		if t.members == 1 {
			if err := s.chore(name+", compaction", func() error { return s.compactFully(ctx) }); err != nil {
				return err
			}
		}
		conn, err := s.dial(0, mix.Pods)
		if err != nil {
			return err
		}
		defer conn.Close()
		list := func(how string, request *pb.RangeRequest, keysOnly bool, limit int64) error {
			return s.chore(name+", "+how, func() error {
				request.KeysOnly = keysOnly
				request.Limit = limit
				got, err := listing.Request(ctx, conn, listing.Pages, request)
				if err == nil && got.Keys != t.keys {
					err = fmt.Errorf("got %d keys, want %d", got.Keys, t.keys)
				}
				return err
			})
		}
		if err := list("list of keys", mix.Range(mix.Pods), true, 0); err != nil {
			return err
		}
		if err := list("list in pages", mix.Range(mix.Pods), false, podPageKeys); err != nil || t.members > 1 {
			return err
		}
		// Small values lie between the keys, and not in files of their own.
		if err := putSmallValues(ctx, pb.NewKVClient(conn), t.keys); err != nil {
			return err
		}
		return list("list of keys, small values", &pb.RangeRequest{Key: []byte(smallRoot + "/"), RangeEnd: []byte(smallRoot + "0")}, true, 0)
	})
}

// putSmallValues puts n keys below smallRoot.
func putSmallValues(ctx context.Context, kv pb.KVClient, n int) error {
	const putsPerTxn = 100
	value := make([]byte, smallValueBytes)
	for first := 0; first < n; first += putsPerTxn {
		var txn pb.TxnRequest
		for i := first; i < min(first+putsPerTxn, n); i++ {
			put := &pb.PutRequest{Key: fmt.Appendf(nil, "%s/namespace-%d/object-%d", smallRoot, i%100, i), Value: value}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		if _, err := kv.Txn(ctx, &txn); err != nil {
			return fmt.Errorf("cannot put small values: %w", err)
		}
	}
	return nil
}
