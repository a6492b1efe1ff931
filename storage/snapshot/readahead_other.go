//go:build !linux

package snapshot

import "go.etcd.io/bbolt"

func enableReadahead(*bbolt.DB, int64) {}

func unmapPages(*bbolt.DB, int64) {}
