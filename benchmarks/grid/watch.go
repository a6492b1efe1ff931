//go:build linux

package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// watch records when the writes of a quiet resource arrive. Its methods may be called concurrently.
type watch struct {
	mu sync.Mutex // guards the fields below
	// arrivals holds the time at which each revision has arrived.
	arrivals map[int64]time.Time
	// changed is closed and replaced when events arrive, and when the stream ends.
	changed chan struct{}
	// err is the reason why the stream has ended.
	err error
}

func newWatch() *watch { return &watch{arrivals: map[int64]time.Time{}, changed: make(chan struct{})} }

// startWatch watches a prefix as kube-apiserver does, until ctx is done. It returns when the watch exists.
func startWatch(ctx context.Context, conn *grpc.ClientConn, prefix string) (*watch, error) {
	stream, err := pb.NewWatchClient(conn).Watch(ctx, grpc.WaitForReady(true))
	if err != nil {
		return nil, err
	}
	create := &pb.WatchCreateRequest{Key: []byte(prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(prefix)), PrevKv: true}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
		return nil, err
	}
	w := newWatch()
	if err := w.record(stream.Recv()); err != nil {
		return nil, err
	}
	go func() {
		for {
			if w.record(stream.Recv()) != nil {
				return
			}
		}
	}()
	return w, nil
}

// record takes the next result of the stream. It returns an error if the watch has ended.
func (w *watch) record(response *pb.WatchResponse, err error) error {
	now := time.Now()
	if response.GetCanceled() {
		err = fmt.Errorf("the store has canceled the watch: %q", response.GetCancelReason())
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, event := range response.GetEvents() {
		w.arrivals[event.Kv.ModRevision] = now
	}
	w.err = err
	close(w.changed)
	w.changed = make(chan struct{})
	return err
}

// await waits for a revision until the deadline, and returns the time at which it has arrived.
func (w *watch) await(revision int64, deadline time.Time) (time.Time, error) {
	timeout := time.After(time.Until(deadline))
	for {
		w.mu.Lock()
		arrival, hasArrived := w.arrivals[revision]
		changed := w.changed
		err := w.err
		w.mu.Unlock()
		if hasArrived {
			return arrival, nil
		}
		if err != nil {
			return time.Time{}, fmt.Errorf("the watch has ended: %w", err)
		}
		select {
		case <-changed:
		case <-timeout:
			return time.Time{}, fmt.Errorf("revision %d has not arrived at the watch", revision)
		}
	}
}
