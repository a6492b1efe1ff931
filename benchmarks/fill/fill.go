package fill

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/process"
)

const (
	connections = 4
	clients     = 16
	// maxPuts and maxBytes limit the size of a transaction. etcd accepts at most 128 puts and 1.5 MiB.
	maxPuts  = 100
	maxBytes = 1 << 20
	// progressInterval is how often progress is printed.
	progressInterval = 10 * time.Second
)

// Config describes the keys to put.
type Config struct {
	Address string
	// From and To select the keys to put: all i with From <= i < To.
	From, To int
	// Key returns key i.
	Key func(i int) []byte
	// Stride is the distance between the keys that are put in one transaction. With a Stride of 2, one transaction puts
	// keys 0, 2, 4 and so on, and another puts keys 1, 3, 5. The default is 1.
	Stride int
	// Value returns the value of key i, of about ValueBytes bytes. If Value is nil, values are random.
	Value      func(i int) []byte
	ValueBytes int
	// Lease returns the lease of key i. If Lease is nil, keys have no lease.
	Lease func(i int) int64
	// Seed seeds the generator of random values.
	Seed byte
	// Progress receives progress reports during a long run.
	Progress io.Writer
}

// Run puts all keys.
func Run(ctx context.Context, cfg Config) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	batches := Batches(cfg.From, cfg.To, max(cfg.Stride, 1), max(1, min(maxPuts, maxBytes/max(cfg.ValueBytes, 1))))
	conns, err := process.DialMany(connections, cfg.Address)
	if err != nil {
		return err
	}
	defer process.CloseAll(conns)
	var next, done atomic.Int64
	if cfg.Progress != nil {
		go reportProgress(ctx, cfg, &done)
	}
	group, groupCtx := errgroup.WithContext(ctx)
	for i := range clients {
		group.Go(func() error {
			kv := pb.NewKVClient(conns[i%len(conns)])
			random := rand.NewChaCha8([32]byte{byte(i), cfg.Seed})
			for at := int(next.Add(1)) - 1; at < len(batches); at = int(next.Add(1)) - 1 {
				b := batches[at]
				err := send(groupCtx, kv, cfg, b, random)
				// A large etcd can stall for longer than its request timeout. Filling is not what is measured.
				for retries := 5; retries > 0 && errors.Is(err, rpctypes.ErrGRPCTimeout); retries-- {
					err = send(groupCtx, kv, cfg, b, random)
				}
				if err != nil {
					return fmt.Errorf("cannot write the batch that starts at key %d: %w", b.first, err)
				}
				done.Add(int64(b.n))
			}
			return ctx.Err()
		})
	}
	return group.Wait()
}

// Batch selects the n keys of one transaction: first, first+stride, and so on.
type Batch struct{ first, stride, n int }

// Batches divides the keys [from, to) into transactions. No transaction exceeds the given size, in keys.
func Batches(from, to, stride, size int) []Batch {
	var batches []Batch
	for block := from; block < to; block += stride * size {
		for first := block; first < min(block+stride, to); first++ {
			end := min(block+stride*size, to)
			batches = append(batches, Batch{first, stride, (end - first + stride - 1) / stride})
		}
	}
	return batches
}

func send(ctx context.Context, kv pb.KVClient, cfg Config, b Batch, random io.Reader) error {
	txn := &pb.TxnRequest{}
	values := make([]byte, b.n*cfg.ValueBytes)
	if cfg.Value == nil {
		_, _ = random.Read(values) // It never fails.
	}
	for j := range b.n {
		i := b.first + j*b.stride
		value := values[j*cfg.ValueBytes : (j+1)*cfg.ValueBytes]
		if cfg.Value != nil {
			value = cfg.Value(i)
		}
		put := &pb.PutRequest{Key: cfg.Key(i), Value: value}
		if cfg.Lease != nil {
			put.Lease = cfg.Lease(i)
		}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
	}
	_, err := kv.Txn(ctx, txn, grpc.WaitForReady(true))
	return err
}

func reportProgress(ctx context.Context, cfg Config, done *atomic.Int64) {
	ticker := time.NewTicker(progressInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			fmt.Fprintf(cfg.Progress, "  %d of %d keys\n", done.Load(), cfg.To-cfg.From)
		case <-ctx.Done():
			return
		}
	}
}
