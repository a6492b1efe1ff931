//go:build linux

package main

import (
	"context"
	"fmt"

	"github.com/pebbledash/pebbledash/benchmarks/mix"
)

var capacitySheet = sheet{"capacity", "192 clients update real pods as fast as they can, with node leases, three watchers and compactions", "members", mixColumns}

// runCapacity measures the highest rate of writes. Its latencies follow from the number of clients.
func runCapacity(ctx context.Context, t *turn) error {
	return withMixStore(ctx, t, func(s *mixStore) error {
		w := mix.OfPods(t.keys)
		w.PodWriters = 192
		_, err := s.measureLoad(ctx, capacitySheet, fmt.Sprint(t.members), w, 0)
		return err
	})
}
