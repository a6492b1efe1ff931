//go:build linux

package main

import (
	"context"
	"fmt"

	"github.com/pebbledash/pebbledash/benchmarks/listing"
	"github.com/pebbledash/pebbledash/benchmarks/mix"
)

// podPageKeys is the size of the pages with which kube-apiserver fills its cache.
const podPageKeys = 10_000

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
		list := func(how string, keysOnly bool, limit int64) error {
			return s.chore(name+", "+how, func() error {
				request := mix.Range(mix.Pods)
				request.KeysOnly = keysOnly
				request.Limit = limit
				got, err := listing.Request(ctx, conn, listing.Pages, request)
				if err == nil && got.Keys != t.keys {
					err = fmt.Errorf("got %d pods, want %d", got.Keys, t.keys)
				}
				return err
			})
		}
		if err := list("list of keys", true, 0); err != nil {
			return err
		}
		return list("list in pages", false, podPageKeys)
	})
}
