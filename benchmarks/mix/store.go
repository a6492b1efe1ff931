package mix

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/fill"
)

// The resources that are written.
const (
	leases = "leases"
	pods   = "pods"
	events = "events"
	nodes  = "nodes"
)

// quietResources is the number of additional resources that are watched but never change.
const quietResources = 61

// resource holds the client's state for one Kubernetes resource. As in kube-apiserver, each resource has its own
// connection.
type resource struct {
	name string
	conn *grpc.ClientConn
	kv   pb.KVClient
	// objects are the initial objects.
	objects []*object
	// numCreated counts the objects created since the start.
	numCreated atomic.Int64
}

// object holds the client's state for one Kubernetes object that the benchmark updates repeatedly.
type object struct {
	key []byte
	mu  sync.Mutex // held during a request; guards the fields below
	// mod is the object's mod revision.
	mod int64
	// version counts the object's updates.
	version int
}

func (r *resource) prefix() string { return "/registry/" + r.name + "/" }

// key returns the key of initial object i.
func (r *resource) key(i int) []byte { return fmt.Appendf(nil, "%snamespace/%08d", r.prefix(), i) }

// newKey returns an unused key.
func (r *resource) newKey() []byte {
	return fmt.Appendf(nil, "%smade/%08d", r.prefix(), r.numCreated.Add(1))
}

// populate puts n objects and learns their revisions.
func (r *resource) populate(ctx context.Context, address string, n int, value func(i int) []byte) error {
	err := fill.Run(ctx, fill.Config{Address: address, To: n, Key: r.key, Value: value, ValueBytes: len(value(0))})
	if err != nil {
		return fmt.Errorf("%s: %w", r.name, err)
	}
	const page = 5000
	for from := r.key(0); len(r.objects) < n; {
		answer, err := r.kv.Range(ctx, &pb.RangeRequest{Key: from, RangeEnd: r.key(n), KeysOnly: true, Limit: page})
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
		if len(answer.Kvs) == 0 {
			return fmt.Errorf("found %d %s, want %d", len(r.objects), r.name, n)
		}
		for _, kv := range answer.Kvs {
			r.objects = append(r.objects, &object{key: kv.Key, mod: kv.ModRevision})
			from = append(kv.Key[:len(kv.Key):len(kv.Key)], 0)
		}
	}
	return nil
}
