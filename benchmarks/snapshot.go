//go:build linux

package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/benchmarks/process"
)

// The columns of the snapshot table.
var (
	fillSeconds  = &metric{"fill s"}
	firstSeconds = &metric{"first byte s"}
	saveSeconds  = &metric{"snapshot s"}
	fileMiB      = &metric{"file MiB"}

	snapshotColumns = []*metric{fillSeconds, firstSeconds, saveSeconds, cpuSeconds, fileMiB, beforeMiB, aboveMiB}
)

// snapshotSheet describes the table of snapshot results.
func snapshotSheet(p *plan) sheet {
	return sheet{
		"snapshot", fmt.Sprintf("a snapshot of %s, to a client that keeps nothing", p.describeFill()),
		"", snapshotColumns,
	}
}

// runSnapshot fills a server, and measures the cost of downloading a snapshot. The client discards the data.
func runSnapshot(ctx context.Context, t *turn) (err error) {
	server, stop, err := t.start(ctx, "--quota-backend-bytes=-1") // no quota
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	began := time.Now()
	if err := t.fillStore(ctx, server, 1); err != nil {
		return err
	}
	filled := time.Since(began)
	var size int64
	var first, took time.Duration
	profiled := make(chan error, 1)
	c, err := measureFromIdle(server, func() error {
		go func() { profiled <- takeProfile(ctx, server[0], t.profileName("snapshot"), t.measure) }()
		var err error
		size, first, took, err = downloadSnapshot(ctx, server[0].Address)
		return err
	})
	if err != nil {
		return err
	}
	if err := <-profiled; err != nil {
		return err
	}
	t.add(snapshotSheet(t.plan), "", sample{
		fillSeconds: filled.Seconds(), firstSeconds: first.Seconds(), saveSeconds: took.Seconds(),
		cpuSeconds: c.cpu.Seconds(), fileMiB: mib(size), beforeMiB: mib(c.startRSS), aboveMiB: mib(c.peakRSS - c.startRSS),
	})
	return nil
}

// downloadSnapshot downloads a snapshot and verifies its checksum.
func downloadSnapshot(ctx context.Context, address string) (size int64, first, took time.Duration, err error) {
	conn, err := process.Dial(address)
	if err != nil {
		return 0, 0, 0, err
	}
	defer conn.Close()
	began := time.Now()
	stream, err := pb.NewMaintenanceClient(conn).Snapshot(ctx, &pb.SnapshotRequest{})
	if err != nil {
		return 0, 0, 0, err
	}
	sum := sha256.New()
	var last []byte
	for {
		r, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return 0, 0, 0, err
		}
		if size == 0 {
			first = time.Since(began)
		}
		size += int64(len(r.Blob))
		// The last 32 bytes are the SHA-256 of all earlier bytes.
		last = append(last, r.Blob...)
		if n := len(last) - sha256.Size; n > 0 {
			sum.Write(last[:n])
			last = append(last[:0], last[n:]...)
		}
	}
	took = time.Since(began)
	if string(sum.Sum(nil)) != string(last) {
		return 0, 0, 0, errors.New("the snapshot does not match its checksum")
	}
	return size, first, took, nil
}
