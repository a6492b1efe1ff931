package openloop

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// Puts is a background writer with a fixed rate.
type Puts struct {
	KV   pb.KVClient
	Rate float64
	// Keys is the number of keys, and Key returns key i.
	Keys int
	Key  func(i int) []byte
	// ValueBytes is the size of the values, which are random.
	ValueBytes int
}

const (
	// valueOffsets is the number of distinct values. Each starts at a different offset in one random buffer.
	valueOffsets = 1 << 16
	// keyStep is the distance between the key numbers of successive puts. It is prime, so that the puts reach all keys.
	keyStep = 7919
	// farOff stands for "forever". RunUntil uses it as the duration of a run that is ended by its context.
	farOff = 24 * time.Hour
)

// RunUntil sends puts until ctx is done or a put fails. It waits for all responses, and records their latencies in r.
func (p *Puts) RunUntil(ctx context.Context, begin time.Time, r *Recorder) error {
	pool := make([]byte, p.ValueBytes+valueOffsets)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(pool) // It never fails.
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var once sync.Once
	var failed error
	Run(ctx, p.Rate, 1, begin, begin.Add(farOff), func(i int, due time.Time) {
		// Do not cancel requests that await a response. Dropping the slowest ones would make the server look faster.
		_, err := p.KV.Put(context.WithoutCancel(ctx), &pb.PutRequest{
			Key: p.Key(i * keyStep % p.Keys), Value: pool[i%valueOffsets:][:p.ValueBytes],
		}, grpc.WaitForReady(true))
		if err != nil {
			once.Do(func() { failed = fmt.Errorf("put failed: %w", err) })
			stop()
			return
		}
		r.Done(due)
	})
	return failed
}
