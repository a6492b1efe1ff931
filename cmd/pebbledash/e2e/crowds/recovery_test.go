//go:build linux

package crowds

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	recoveryTimeout = 90 * time.Second
	// attemptTimeout bounds one attempt of retry.
	attemptTimeout = 15 * time.Second
	attemptPause   = 200 * time.Millisecond
	// largeValueBytes is the size of a write that a recovered member must accept.
	largeValueBytes = 1_000_000
)

// retry calls attempt until it succeeds. If ctx ends first, it returns the last error that the end has not caused.
func retry(ctx context.Context, attempt func(context.Context) error) (last error) {
	for ok := true; ok; ok = sleep(ctx, attemptPause) {
		timed, cancel := context.WithTimeout(ctx, attemptTimeout)
		err := attempt(timed)
		cancel()
		if err == nil {
			return nil
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
	}
	return last
}

// awaitRecovery waits until each member serves. It lifts the disks' limits first, because a slow member can be gigabytes behind.
func (tr *trial) awaitRecovery(ctx context.Context) error {
	began := wall.Now()
	if err := tr.liftLimits(); err != nil {
		return err
	}
	timed, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	for i, m := range tr.members {
		err := retry(timed, func(ctx context.Context) error { return tr.checkServes(ctx, m, tr.conns[i]) })
		if ctx.Err() != nil {
			return nil // The verdict names the member that has exited.
		} else if err != nil {
			return fmt.Errorf("%s has not recovered %v after the crowds have left: %w", m.Name(), recoveryTimeout, err)
		}
	}
	tr.recovery = wall.Since(began)
	return nil
}

// checkServes returns an error unless a member is ready, has its memory for requests back, and serves the crowds' resources.
func (tr *trial) checkServes(ctx context.Context, m *member, conn *grpc.ClientConn) error {
	if _, err := server.Fetch(ctx, nil, m.pagesURL+"/readyz"); err != nil {
		return err
	}
	sample, err := m.fetchMetrics(ctx)
	if err != nil {
		return err
	}
	// The bystander still holds a little.
	if held := sample.highest("pebbledash_gateway_request_memory_bytes"); held > sample.highest("pebbledash_gateway_request_memory_limit_bytes")/10 {
		return fmt.Errorf("requests still hold %.0f bytes", held)
	}
	for _, c := range tr.draw.crowds {
		if err := checkLargeObject(ctx, conn, []byte(c.prefix+"recovered/"+m.Name())); err != nil {
			return fmt.Errorf("a large object in %s: %w", c.prefix, err)
		}
	}
	return nil
}

// checkLargeObject writes a large object, reads it, and watches its event.
func checkLargeObject(ctx context.Context, conn *grpc.ClientConn, key []byte) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	kv := pb.NewKVClient(conn)
	written, err := kv.Put(ctx, &pb.PutRequest{Key: key, Value: make([]byte, largeValueBytes)})
	if err != nil {
		return err
	}
	read, err := kv.Range(ctx, &pb.RangeRequest{Key: key})
	if err != nil {
		return err
	}
	if len(read.Kvs) != 1 || read.Kvs[0].ModRevision < written.Header.Revision {
		return errors.New("a read does not return the write")
	}
	watch, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return err
	}
	create := &pb.WatchCreateRequest{Key: key, StartRevision: written.Header.Revision}
	if err := watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
		return err
	}
	for {
		if response, err := watch.Recv(); err != nil || len(response.Events) > 0 {
			return err
		}
	}
}
