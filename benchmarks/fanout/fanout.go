package fanout

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/raw"
)

const (
	prefix     = "/registry/pods/fanout/"
	keys       = 1000
	valueBytes = 256
	// streamsPerConn approximates the number of streams on a connection of kube-apiserver.
	streamsPerConn = 100
	// maxInFlight bounds the unanswered puts, so that a slow server is not overwhelmed.
	maxInFlight = 64
	// maxSamples limits the number of latency samples.
	maxSamples = 1 << 20
)

// Config configures Run.
type Config struct {
	Address  string
	Watchers int
	// PerStream is the number of watchers on a stream. If it is greater than one, each stream has a connection of its
	// own.
	PerStream int
	// Rate is the target number of puts a second.
	Rate            int
	Warmup, Measure time.Duration
	// Watching is called when all watchers exist. Begin and End are called before and after the measurement.
	Watching, Begin, End func() error
}

// Report holds the results of the measurement, which excludes the warm-up.
type Report struct {
	// Puts counts the acknowledged puts.
	Puts int64
	// Delivered counts the received events.
	Delivered int64
	// Responses counts the watch responses that carried the events.
	Responses int64
	// Latencies is a sorted sample of event delays, measured from sending a put until a watcher receives the event.
	Latencies []time.Duration
}

type run struct {
	cfg       Config
	measuring atomic.Bool
	puts      atomic.Int64
	delivered atomic.Int64
	responses atomic.Int64
	// sampleInterval selects the events whose latency is recorded: 10 means every tenth event.
	sampleInterval int64

	mu      sync.Mutex // guards samples
	samples []time.Duration
}

// Run runs a writer and its watchers, and returns their results.
func Run(ctx context.Context, cfg Config) (*Report, error) {
	r := &run{cfg: cfg}
	r.sampleInterval = max(1, int64(cfg.Watchers)*int64(cfg.Rate)*int64(cfg.Measure/time.Second+1)/maxSamples)
	var watchers sync.WaitGroup
	defer watchers.Wait()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var conn *grpc.ClientConn
	for i := range cfg.Watchers / cfg.PerStream {
		if i%streamsPerConn == 0 || cfg.PerStream > 1 {
			var err error
			conn, err = dial(cfg.Address)
			if err != nil {
				return nil, err
			}
			defer conn.Close()
		}
		stream, err := watch(ctx, conn, cfg.PerStream)
		if err != nil {
			return nil, cmp.Or(context.Cause(ctx), err)
		}
		watchers.Go(func() { fail(fmt.Errorf("a watcher failed: %w", r.follow(stream))) })
	}
	if err := cfg.Watching(); err != nil {
		return nil, err
	}
	writer, err := dial(cfg.Address)
	if err != nil {
		return nil, err
	}
	defer writer.Close()
	watchers.Go(func() { r.write(ctx, pb.NewKVClient(writer), fail) })
	if err := openloop.Sleep(ctx, cfg.Warmup); err != nil {
		return nil, err
	}
	if err := cfg.Begin(); err != nil {
		return nil, err
	}
	r.measuring.Store(true)
	err = openloop.Sleep(ctx, cfg.Measure)
	r.measuring.Store(false)
	if err = errors.Join(err, cfg.End()); err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	slices.Sort(r.samples)
	return &Report{r.puts.Load(), r.delivered.Load(), r.responses.Load(), slices.Clone(r.samples)}, nil
}

func dial(address string) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithInitialWindowSize(1<<20), grpc.WithInitialConnWindowSize(4<<20))
}

// watch opens a stream with n watches, and returns once all are created.
func watch(ctx context.Context, conn *grpc.ClientConn, n int) (grpc.ClientStream, error) {
	end := []byte(prefix)
	end[len(end)-1]++
	create := &pb.WatchCreateRequest{Key: []byte(prefix), RangeEnd: end}
	stream, err := raw.Watch(ctx, conn, create)
	for ; n > 1 && err == nil; n-- {
		err = raw.AddWatch(stream, create)
	}
	return stream, err
}

// follow counts the events on a watch stream until an error occurs.
func (r *run) follow(stream grpc.ClientStream) error {
	var m raw.Message
	// Start at a random offset. Otherwise a stream with fewer than sampleInterval events would never be sampled.
	seen := rand.Int64N(r.sampleInterval)
	for {
		if err := stream.RecvMsg(&m); err != nil {
			return err
		}
		now := time.Now().UnixNano()
		var n int64
		canceled := false
		err := raw.Fields(m.Take(), func(number protowire.Number, event []byte, varint uint64) {
			if number == canceledField {
				canceled = varint != 0
			}
			if number != eventsField {
				return
			}
			n++
			if seen++; seen%r.sampleInterval == 0 && r.measuring.Load() {
				if sent := sentAt(event); sent > 0 {
					r.sample(time.Duration(now - sent))
				}
			}
		})
		if err != nil {
			return err
		}
		if canceled {
			return errors.New("the server canceled a watch")
		}
		if n > 0 && r.measuring.Load() {
			r.delivered.Add(n)
			r.responses.Add(1)
		}
	}
}

func (r *run) sample(d time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.samples) < maxSamples {
		r.samples = append(r.samples, d)
	}
}

// canceledField is the protobuf field number of WatchResponse.Canceled.
const canceledField = 4

// The protobuf field numbers that lead from a WatchResponse to an event's value.
const (
	eventsField  = 11
	kvField      = 2
	valueField   = 5
	stampedBytes = 8 // not a field number: the size of the timestamp at the start of a value
)

// sentAt returns the send time that is stamped into an event's value, or 0 if there is none.
func sentAt(event []byte) int64 {
	value := raw.Bytes(raw.Bytes(event, kvField), valueField)
	if len(value) < stampedBytes {
		return 0
	}
	return int64(binary.BigEndian.Uint64(value))
}

// write is the writer's loop. It calls Put at the configured rate, and slows down if the server cannot keep up.
func (r *run) write(ctx context.Context, kv pb.KVClient, fail func(error)) {
	interval := time.Second / time.Duration(r.cfg.Rate)
	slots := make(chan struct{}, maxInFlight)
	next := time.Now()
	for i := 0; ; i++ {
		if wait := time.Until(next); wait > 0 {
			time.Sleep(wait)
		} else if wait < -time.Second {
			next = time.Now() // More than a second behind schedule, so skip the missed puts.
		}
		next = next.Add(interval)
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		go func() {
			defer func() { <-slots }()
			value := make([]byte, valueBytes)
			binary.BigEndian.PutUint64(value, uint64(time.Now().UnixNano()))
			_, err := kv.Put(ctx, &pb.PutRequest{Key: fmt.Appendf(nil, "%s%08d", prefix, i%keys), Value: value})
			switch {
			case err == nil:
				if r.measuring.Load() {
					r.puts.Add(1)
				}
			case status.Code(err) == codes.ResourceExhausted: // an overloaded server may refuse puts
			default:
				fail(fmt.Errorf("the writer failed: %w", err))
			}
		}()
	}
}
