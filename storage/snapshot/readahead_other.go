//go:build !linux

package snapshot

import "go.etcd.io/bbolt"

func enableReadahead(*bbolt.DB, int64) {}
