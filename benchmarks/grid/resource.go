//go:build linux

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/corpus"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/requests"
)

const (
	// requestTimeout limits each request, except those of a long cell's load. It is also the least latency of a request that fails.
	requestTimeout = 10 * time.Second
	// randomVersions is the number of versions of an object with random values. The pods of the corpus have about as many.
	randomVersions = 8
)

// object is a key on its way through its versions.
type object struct {
	key      []byte
	versions int
	// value returns a version in a new slice.
	value func(version int) []byte

	written     int
	modRevision int64
}

// objectSource makes new objects.
type objectSource func(*rand.Rand) *object

// realObjects makes copies of the given objects.
func realObjects(originals []*corpus.Object) objectSource {
	return func(random *rand.Rand) *object {
		c := originals[random.IntN(len(originals))].Copy(random)
		return &object{key: c.Key, versions: c.Versions(), value: c.Value}
	}
}

// randomObjects makes objects whose versions have nothing in common, like encrypted ones.
func randomObjects(prefix string, valueBytes int) objectSource {
	return func(random *rand.Rand) *object {
		id := random.Uint64()
		value := func(version int) []byte {
			generator := rand.NewPCG(id, uint64(version))
			data := make([]byte, 0, valueBytes+8)
			for len(data) < valueBytes {
				data = binary.LittleEndian.AppendUint64(data, generator.Uint64())
			}
			return data[:valueBytes]
		}
		key := fmt.Appendf(nil, "%snamespace-%d/object-%016x", prefix, id%50, id)
		return &object{key: key, versions: randomVersions, value: value}
	}
}

// endpoints tells a client how to reach a cluster.
type endpoints struct {
	// Dir holds the certificates.
	Dir       string
	Addresses []string
}

// resource writes the objects of one resource as kube-apiserver does: with transactions, on its own connection to each
// member, and to the members in turn. Its methods may be called concurrently.
type resource struct {
	conns []*grpc.ClientConn
	calls atomic.Uint64
	// population is the number of objects among which a write chooses.
	population int
	// timeout limits each request.
	timeout time.Duration

	mu     sync.Mutex // guards the fields below
	source objectSource
	random *rand.Rand
	// idle holds the objects that have further versions, and no request in flight.
	idle []*object
}

// dialResource returns a resource whose objects follow from the seed. The caller must close it.
func dialResource(to endpoints, source objectSource, population int, seed uint64) (*resource, error) {
	config, err := process.LoadClientTLS(to.Dir)
	if err != nil {
		return nil, err
	}
	r := &resource{population: population, timeout: requestTimeout, source: source, random: rand.New(rand.NewPCG(seed, 0))}
	for _, address := range to.Addresses {
		conn, err := process.DialTLS(address, config)
		if err != nil {
			r.close()
			return nil, err
		}
		conn.Connect()
		r.conns = append(r.conns, conn)
	}
	return r, nil
}

func (r *resource) close() { process.CloseAll(r.conns) }

// take returns an object for the caller's exclusive use.
func (r *resource) take() *object {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.idle) < r.population {
		return r.source(r.random)
	}
	chosen := r.random.IntN(len(r.idle))
	last := len(r.idle) - 1
	o := r.idle[chosen]
	r.idle[chosen] = r.idle[last]
	r.idle = r.idle[:last]
	return o
}

// release records that an object's next version was written.
func (r *resource) release(o *object, revision int64) {
	o.written++
	o.modRevision = revision
	if o.written < o.versions {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.idle = append(r.idle, o)
	}
}

// write creates or updates one object. After a failure the object's revision is unknown, so it is not used again.
func (r *resource) write(ctx context.Context) error {
	_, err := r.writeRevision(ctx)
	return err
}

// writeRevision is like write, and returns the revision of the write.
func (r *resource) writeRevision(ctx context.Context) (int64, error) {
	o := r.take()
	request := requests.Update(o.key, o.modRevision, o.value(o.written))
	if o.written == 0 {
		request.Failure = nil // A creation reads nothing.
	}
	revision, err := r.send(ctx, request)
	if err != nil {
		return 0, err
	}
	r.release(o, revision)
	return revision, nil
}

// prefill writes about the given number of bytes. It puts many objects with each request, which is faster than write.
func (r *resource) prefill(ctx context.Context, bytes int) error {
	const (
		maxBatchPuts  = 100
		maxBatchBytes = 400 << 10
		// overheadBytes estimates the space of a write in a memtable, apart from its value.
		overheadBytes = 300
	)
	for bytes > 0 {
		var batch []*object
		request := &pb.TxnRequest{}
		for end := max(0, bytes-maxBatchBytes); bytes > end && len(batch) < maxBatchPuts; {
			o := r.take()
			put := &pb.PutRequest{Key: o.key, Value: o.value(o.written)}
			batch = append(batch, o)
			request.Success = append(request.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
			bytes -= len(put.Value) + overheadBytes
		}
		revision, err := r.send(ctx, request)
		if err != nil {
			return fmt.Errorf("cannot prefill the store: %w", err)
		}
		for _, o := range batch {
			r.release(o, revision)
		}
	}
	return nil
}

func (r *resource) send(ctx context.Context, request *pb.TxnRequest) (revision int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	conn := r.conns[r.calls.Add(1)%uint64(len(r.conns))]
	response, err := pb.NewKVClient(conn).Txn(ctx, request, grpc.WaitForReady(true))
	if err != nil {
		return 0, err
	}
	if !response.Succeeded {
		return 0, errors.New("the object has an unexpected revision")
	}
	return response.Header.Revision, nil
}
