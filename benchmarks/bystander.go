//go:build linux

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/raw"
)

// bystanderInterval is the pause between two puts of the [bystander].
const bystanderInterval = 5 * time.Millisecond

// bystander is a client that puts and watches an unrelated key during a bulk deletion.
type bystander struct {
	stop context.CancelFunc
	wg   sync.WaitGroup
	// longestPut is the duration of the slowest put since the last reset.
	longestPut atomic.Int64
	// longestGap is the longest time between two watch events since the last reset.
	longestGap atomic.Int64
	// timeouts counts the puts that were not answered in time.
	timeouts         int
	putErr, watchErr error
}

func startBystander(ctx context.Context, address string) (*bystander, error) {
	conn, err := process.Dial(address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	b := &bystander{stop: cancel}
	key := []byte("/registry/configmaps/default/beside")
	stream, err := raw.Watch(ctx, conn, &pb.WatchCreateRequest{Key: key})
	if err != nil {
		cancel()
		return nil, errors.Join(err, conn.Close())
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	b.wg.Go(func() {
		kv := pb.NewKVClient(conn)
		for ctx.Err() == nil {
			began := time.Now()
			value := binary.BigEndian.AppendUint64(nil, uint64(began.UnixNano()))
			if _, err := kv.Put(ctx, &pb.PutRequest{Key: key, Value: value}); isTimeout(err) && ctx.Err() == nil {
				b.timeouts++
			} else if err != nil && ctx.Err() == nil {
				b.putErr = err
				return
			}
			storeMax(&b.longestPut, time.Since(began))
			_ = openloop.Sleep(ctx, bystanderInterval) // The loop condition notices if ctx is done.
		}
	})
	b.wg.Go(func() {
		for last := time.Now(); ; last = time.Now() {
			err := stream.RecvMsg(new(pb.WatchResponse))
			storeMax(&b.longestGap, time.Since(last)) // Include the gap after the last event.
			if err != nil {
				if ctx.Err() == nil {
					b.watchErr = err
				}
				return
			}
		}
	})
	return b, nil
}

// end stops the client, and returns two durations: the longest put, and the longest gap between events.
func (b *bystander) end() (puts, watches time.Duration, err error) {
	b.stop()
	b.wg.Wait()
	return time.Duration(b.longestPut.Load()), time.Duration(b.longestGap.Load()), errors.Join(b.putErr, b.watchErr)
}

// reset clears b.longestPut and b.longestGap. It returns the duration of the slowest put since the previous reset.
func (b *bystander) reset() time.Duration {
	b.longestGap.Store(0)
	return time.Duration(b.longestPut.Swap(0))
}

// storeMax sets v to max(v, d). Only one goroutine may call it on a given v.
func storeMax(v *atomic.Int64, d time.Duration) {
	if int64(d) > v.Load() {
		v.Store(int64(d))
	}
}
