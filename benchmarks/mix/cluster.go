package mix

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/corpus"
)

// The resources that are written, by their names in the store.
const (
	Leases = "leases"
	Pods   = "pods"
	Events = "events"
	Nodes  = "minions"
)

const (
	// eventsPerLease is the number of events for which kube-apiserver reuses a lease.
	eventsPerLease = 1000
	// eventTTL outlasts a run, which revokes the leases on schedule instead. Filling the store takes an unknown time.
	eventTTL = 24 * 3600
	// fillPuts is the number of puts in a transaction that fills the store, and fillClients how many run at once.
	fillPuts    = 100
	fillClients = 8
)

// Dialer connects the given kube-apiserver to the store of a resource.
type Dialer func(apiServer int, resource string) (*grpc.ClientConn, error)

// Cluster tracks the objects in a store, from one run to the next.
type Cluster struct {
	dial                        Dialer
	leases, nodes, pods, events *resource

	grantMu sync.Mutex // guards lastLease
	// lastLease is the ID of the newest lease. Event i has lease 1 + i/eventsPerLease.
	lastLease int64
}

// resource holds the client's state for one resource. Its objects have the numbers in [first, next).
type resource struct {
	name        string
	population  *corpus.Population
	first, next atomic.Int64

	mu sync.Mutex // guards the fields below
	// mods holds the mod revision of each object. It is empty for events, which are never updated.
	mods []int64
	// updates counts the updates that were sent for each object.
	updates []int
	// writes counts the acknowledged writes, of which the newest has lastRevision.
	writes, lastRevision int64
}

// NewCluster returns a Cluster for an empty store.
func NewCluster(dial Dialer) (*Cluster, error) {
	c := &Cluster{dial: dial, leases: &resource{name: Leases}, nodes: &resource{name: Nodes}, pods: &resource{name: Pods}, events: &resource{name: Events}}
	for r, prefix := range map[*resource]string{c.leases: corpus.NodeLeases, c.nodes: corpus.Nodes, c.pods: corpus.Pods, c.events: corpus.Events} {
		var err error
		if r.population, err = corpus.LoadPopulation(prefix); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// Range returns a request for all objects of a resource.
func Range(resource string) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte("/registry/" + resource + "/"), RangeEnd: []byte("/registry/" + resource + "0")}
}

// key returns the key of object i. As in a real cluster, the order of keys has nothing to do with their age, except
// that the five events of a pod are neighbours.
func (r *resource) key(i int) []byte {
	scramble := func(i int) uint32 { return uint32(i) * 2654435761 }
	switch r.name {
	case Leases:
		return fmt.Appendf(nil, "/registry/leases/kube-node-lease/node-%08x", scramble(i))
	case Nodes:
		return fmt.Appendf(nil, "/registry/minions/node-%08x", scramble(i))
	case Pods:
		return fmt.Appendf(nil, "/registry/pods/namespace-%d/web-%08x", i%500, scramble(i))
	}
	return fmt.Appendf(nil, "/registry/events/namespace-%d/web-%08x.%016x", i/5%500, scramble(i/5), 1<<60+i*400_009)
}

func (r *resource) value(w *Workload, i, updates int) []byte {
	value := r.population.Value(i, updates)
	if w.IsEncrypted {
		_, _ = rand.Read(value) // It never fails.
	}
	return value
}

// countUpdate returns how often object i has been updated, including this time.
func (r *resource) countUpdate(i int) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.updates = append(r.updates, make([]int, max(i+1-len(r.updates), 0))...)
	r.updates[i]++
	return r.updates[i]
}

func (r *resource) mod(i int) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i >= len(r.mods) {
		return 0
	}
	return r.mods[i]
}

func (r *resource) noteWrite(i int, revision int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.writes++
	r.lastRevision = max(r.lastRevision, revision)
	if r.name != Events {
		r.mods = append(r.mods, make([]int64, max(i+1-len(r.mods), 0))...)
		r.mods[i] = revision
	}
}

func (r *resource) written() (writes, lastRevision int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.writes, r.lastRevision
}

// leaseOf returns the lease of event i, and grants it if necessary.
func (c *Cluster) leaseOf(ctx context.Context, conn *grpc.ClientConn, i int) (int64, error) {
	c.grantMu.Lock()
	defer c.grantMu.Unlock()
	id := int64(1 + i/eventsPerLease)
	for ; c.lastLease < id; c.lastLease++ {
		if _, err := pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: c.lastLease + 1, TTL: eventTTL}); err != nil {
			return 0, err
		}
	}
	return id, nil
}

// Grow adds objects until the store has those of w.
func (c *Cluster) Grow(ctx context.Context, w Workload) error {
	for i, r := range []*resource{c.events, c.pods, c.nodes, c.leases} {
		if err := c.fill(ctx, &w, r, []int{w.Events, w.Pods, w.Nodes, w.Nodes}[i]); err != nil {
			return fmt.Errorf("cannot create the %s: %w", r.name, err)
		}
	}
	return nil
}

func (c *Cluster) fill(ctx context.Context, w *Workload, r *resource, n int) error {
	conn, err := c.dial(0, r.name)
	if err != nil {
		return err
	}
	defer conn.Close()
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(fillClients)
	for end := int(r.first.Load()) + n; int(r.next.Load()) < end && ctx.Err() == nil; {
		from := int(r.next.Load())
		to := min(from+fillPuts, end)
		r.next.Store(int64(to))
		group.Go(func() (err error) {
			txn := &pb.TxnRequest{}
			for i := from; i < to; i++ {
				put := &pb.PutRequest{Key: r.key(i), Value: r.value(w, i, 0)}
				if r == c.events {
					if put.Lease, err = c.leaseOf(ctx, conn, i); err != nil {
						return err
					}
				}
				txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
			}
			answer, err := pb.NewKVClient(conn).Txn(ctx, txn, grpc.WaitForReady(true))
			for i := from; i < to && err == nil; i++ {
				r.noteWrite(i, answer.Header.Revision)
			}
			return err
		})
	}
	return group.Wait()
}
