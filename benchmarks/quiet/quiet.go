package quiet

import (
	"context"
	"fmt"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/corpus"
	"github.com/pebbledash/pebbledash/benchmarks/raw"
	"github.com/pebbledash/pebbledash/benchmarks/requests"
)

// Objects is the number of objects of a resource.
const Objects = 200

// Resource is a client for the objects of one resource. Its methods may be called concurrently.
type Resource struct {
	prefix     string
	population *corpus.Population
	conns      []*grpc.ClientConn
	objects    [Objects]object
}

type object struct {
	// mu is held during a write, and guards the fields below.
	mu          sync.Mutex
	updates     int
	modRevision int64
	// unsureWrites counts the writes that have failed, and may take effect nevertheless.
	unsureWrites int
}

// NewResource returns a client for a resource of the corpus. conns has a connection to each member.
func NewResource(prefix string, conns []*grpc.ClientConn) (*Resource, error) {
	population, err := corpus.LoadPopulation(prefix)
	return &Resource{prefix: prefix, population: population, conns: conns}, err
}

// Watch starts a watcher on each member. They run until ctx is done, and then call onEnd, as they do after a failure.
func (r *Resource) Watch(ctx context.Context, onEnd func(error)) error {
	for _, conn := range r.conns {
		stream, err := raw.Watch(ctx, conn, &pb.WatchCreateRequest{Key: []byte(r.prefix), RangeEnd: []byte(r.prefix + "\xff"), PrevKv: true})
		if err != nil {
			return err
		}
		go func() {
			for {
				var m raw.Message
				if err := stream.RecvMsg(&m); err != nil {
					onEnd(fmt.Errorf("the watch of %s has ended: %w", r.prefix, err))
					return
				}
				m.Free()
			}
		}()
	}
	return nil
}

func (r *Resource) key(request int) []byte {
	return fmt.Appendf(nil, "%sobject-%d", r.prefix, request%Objects)
}

func (r *Resource) member(request int) pb.KVClient {
	return pb.NewKVClient(r.conns[request%len(r.conns)])
}

// Write creates or updates an object. Successive request numbers take turns among the objects, and among the members.
func (r *Resource) Write(ctx context.Context, request int) error {
	o := &r.objects[request%Objects]
	o.mu.Lock()
	defer o.mu.Unlock()
	for {
		answer, err := r.member(request).Txn(ctx, requests.Update(r.key(request), o.modRevision, r.population.Value(request%Objects, o.updates)))
		if err != nil {
			o.unsureWrites++
			return err
		}
		if answer.Succeeded {
			o.modRevision = answer.Header.Revision
			o.unsureWrites = 0
			o.updates++
			return nil
		}
		current := answer.Responses[0].GetResponseRange().GetKvs()
		if o.unsureWrites == 0 || len(current) == 0 {
			return fmt.Errorf("unexpected conflict on key %s", r.key(request))
		}
		o.unsureWrites--
		o.modRevision = current[0].ModRevision
	}
}

// Read is a linearizable read of an object. REQUIRES: the object has been written.
func (r *Resource) Read(ctx context.Context, request int) error {
	answer, err := r.member(request).Range(ctx, &pb.RangeRequest{Key: r.key(request)})
	if err == nil && len(answer.Kvs) != 1 {
		return fmt.Errorf("key %s is missing", r.key(request))
	}
	return err
}
