package mix

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/benchmarks/documents"
	"github.com/pebbledash/pebbledash/benchmarks/listing"
	"github.com/pebbledash/pebbledash/benchmarks/requests"
)

// kinds maps each kind of request to a function that sends the i-th request of that kind.
func (r *run) kinds() map[Kind]func(ctx context.Context, i int, due time.Time) error {
	return map[Kind]func(context.Context, int, time.Time) error{
		Renew:  r.renew,
		Update: r.update,
		Create: r.create,
		Delete: r.delete,
		Event:  r.event,
		Get: func(ctx context.Context, i int, _ time.Time) error {
			one := r.resources[[]string{pods, nodes, leases}[i%3]]
			return get(ctx, one, one.objects[i%len(one.objects)].key)
		},
		Revision: func(ctx context.Context, i int, _ time.Time) error {
			one := r.resources[[]string{pods, nodes, leases, events}[i%4]]
			return get(ctx, one, []byte("/registry/"+one.name))
		},
		Progress: func(_ context.Context, i int, due time.Time) error {
			return r.watchers[[]string{pods, nodes, leases, events}[i%4]].askProgress(due)
		},
		List: func(ctx context.Context, i int, _ time.Time) error {
			one := r.resources[[]string{pods, nodes}[i%2]]
			_, err := listing.ListPage(ctx, one.conn, one.prefix())
			return err
		},
		Grant: func(ctx context.Context, _ int, _ time.Time) error { return r.grant(ctx) },
		Count: func(ctx context.Context, _ int, _ time.Time) error {
			one := r.resources[events]
			_, err := one.kv.Range(ctx, &pb.RangeRequest{Key: []byte("/registry/events/"), RangeEnd: []byte("/registry/events0"), CountOnly: true})
			return err
		},
		Health: func(ctx context.Context, _ int, _ time.Time) error {
			return get(ctx, r.resources[nodes], []byte("/registry/health"))
		},
	}
}

func get(ctx context.Context, one *resource, key []byte) error {
	_, err := one.kv.Range(ctx, &pb.RangeRequest{Key: key, Limit: 1})
	return err
}

func (r *run) renew(ctx context.Context, i int, due time.Time) error {
	one := r.resources[leases]
	node := i % len(one.objects)
	return r.write(ctx, one, one.objects[node], due, false, func(v int) []byte { return documents.Lease(node, v) })
}

// update writes the status of a pod, or sometimes of a node. It causes conflicts as often as in a real cluster.
func (r *run) update(ctx context.Context, i int, due time.Time) error {
	stale := i*observedConflicts%observedUpdates < observedConflicts
	one, size := r.resources[pods], documents.PodBytes
	if i%10 == 0 {
		one, size = r.resources[nodes], documents.NodeBytes
	}
	at := i * 7919 % len(one.objects) // Step by a prime, to spread the updates over all objects.
	return r.write(ctx, one, one.objects[at], due, stale, func(v int) []byte { return documents.Pod(at, v, size) })
}

// write sends an update of an object, and retries after a conflict. If stale is set, the first attempt uses an old
// revision, to cause a conflict.
func (r *run) write(ctx context.Context, one *resource, o *object, due time.Time, stale bool, value func(v int) []byte) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.version++
	mod := o.mod
	if stale {
		mod--
	}
	for {
		t, err := one.kv.Txn(ctx, requests.Update(o.key, mod, value(o.version)))
		if err != nil {
			// The write may have been applied despite the error, which leaves o.mod out of date. That is harmless: the
			// next update gets a conflict, and retries with the current revision.
			return err
		}
		if t.Succeeded {
			o.mod = t.Header.Revision
			r.watchers[one.name].recordWrite(o.mod, due)
			return nil
		}
		kvs := t.Responses[0].GetResponseRange().GetKvs()
		if len(kvs) != 1 {
			return fmt.Errorf("key %s does not exist", o.key)
		}
		mod = kvs[0].ModRevision
	}
}

func (r *run) create(ctx context.Context, i int, due time.Time) error {
	one := r.resources[pods]
	key := one.newKey()
	mod, err := r.put(ctx, one, key, documents.Pod(i, 0, documents.PodBytes), 0, due)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.createdPods = append(r.createdPods, &object{key: key, mod: mod})
	return nil
}

func (r *run) put(ctx context.Context, one *resource, key, value []byte, lease int64, due time.Time) (int64, error) {
	t, err := one.kv.Txn(ctx, requests.Create(key, value, lease))
	if err != nil {
		return 0, err
	}
	if !t.Succeeded {
		return 0, fmt.Errorf("key %s already exists", key)
	}
	r.watchers[one.name].recordWrite(t.Header.Revision, due)
	return t.Header.Revision, nil
}

// errNotSent means that there was no pod to delete.
var errNotSent = errors.New("mix: no request was sent")

// delete removes the oldest of the pods created during the run. It returns errNotSent if none is left.
func (r *run) delete(ctx context.Context, _ int, due time.Time) error {
	r.mu.Lock()
	if len(r.createdPods) == 0 {
		r.mu.Unlock()
		return errNotSent
	}
	o := r.createdPods[0]
	r.createdPods = r.createdPods[1:]
	r.mu.Unlock()
	one := r.resources[pods]
	t, err := one.kv.Txn(ctx, requests.Delete(o.key, o.mod))
	if err != nil {
		return err
	}
	if !t.Succeeded {
		return fmt.Errorf("key %s was modified by another client", o.key)
	}
	r.watchers[one.name].recordWrite(t.Header.Revision, due)
	return nil
}

func (r *run) event(ctx context.Context, i int, due time.Time) error {
	one := r.resources[events]
	_, err := r.put(ctx, one, one.newKey(), documents.Event(i), r.eventLease.Load(), due)
	return err
}

// grant grants a new lease. Kubernetes events that are created from now on are attached to it.
func (r *run) grant(ctx context.Context) error {
	g, err := pb.NewLeaseClient(r.resources[events].conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: eventTTL})
	if err != nil {
		return err
	}
	r.eventLease.Store(g.ID)
	return nil
}

// compact compacts each server once, as kube-apiserver does every five minutes. The revisions of roughly the last
// second are kept.
func (r *run) compact(ctx context.Context) error {
	done := map[string]bool{}
	for name, one := range r.resources {
		address := r.cfg.Address(name)
		if done[address] {
			continue
		}
		done[address] = true
		t, err := one.kv.Txn(ctx, requests.Compactor(), grpc.WaitForReady(true))
		if err != nil {
			return fmt.Errorf("compaction: %w", err)
		}
		// Compact each server only once, although several addresses may lead to it. The transaction above creates a
		// key, and fails if the key exists. So a failure means that this server was already compacted.
		if !t.Succeeded {
			continue
		}
		retainedRevisions := int64(r.cfg.Nodes / nodePeriod)
		_, err = one.kv.Compact(ctx, &pb.CompactionRequest{Revision: max(1, t.Header.Revision-retainedRevisions)})
		if err != nil && status.Code(err) != codes.OutOfRange {
			return errors.Join(errors.New("compaction"), err)
		}
	}
	return nil
}
