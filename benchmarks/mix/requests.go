package mix

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/requests"
)

// podStep is the time between two writes of a pod that starts or ends.
const podStep = time.Second

// dueField is a protobuf field that kube-apiserver's envelope does not use. A value with this field can still be decoded.
const dueField = 15

// schedule is a series of requests at random times.
type schedule struct {
	perSecond float64
	send      func(ctx context.Context, i int, due time.Time)
}

func (r *run) schedules() []schedule {
	w := &r.cfg.Workload
	return []schedule{
		{w.Renewals, func(ctx context.Context, i int, due time.Time) { r.update(ctx, r.leases, i%w.Nodes, due) }},
		{w.NodeUpdates, func(ctx context.Context, i int, due time.Time) { r.update(ctx, r.nodes, i%w.Nodes, due) }},
		{w.PodUpdates, func(ctx context.Context, _ int, due time.Time) { r.update(ctx, r.pods, rand.N(w.Pods), due) }},
		{w.NewPods, r.startPod},
		{w.NewPods, r.endPod},
		{w.NewEvents, r.createEvent},
		{w.NewEvents / eventsPerLease, r.expireEvents},
		{float64(w.APIServers), func(ctx context.Context, i int, due time.Time) {
			_, err := currentRevision(ctx, r.conn(i, Pods), Pods)
			r.record(Revision, due, err)
		}},
		{float64(w.APIServers) / 60, func(ctx context.Context, i int, due time.Time) {
			_, err := CountOf(ctx, r.conn(i, Events), Events)
			r.record(Count, due, err)
		}},
	}
}

// conn returns the connection for request i. The kube-apiservers take turns.
func (r *run) conn(i int, resource string) *grpc.ClientConn {
	return r.apiServers[i%len(r.apiServers)].conns[resource]
}

// CountOf counts the objects of a resource.
func CountOf(ctx context.Context, conn *grpc.ClientConn, resource string) (int64, error) {
	request := Range(resource)
	request.CountOnly = true
	answer, err := pb.NewKVClient(conn).Range(ctx, request)
	return answer.GetCount(), err
}

func currentRevision(ctx context.Context, conn *grpc.ClientConn, resource string) (int64, error) {
	answer, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("/registry/" + resource), Limit: 1}, grpc.WaitForReady(true))
	return answer.GetHeader().GetRevision(), err
}

// write sends a transaction on object i, and repeats it after a conflict.
func (r *run) write(ctx context.Context, of *resource, i int, due time.Time, txn func(key []byte, mod int64) *pb.TxnRequest) {
	for key, mod := of.key(i), of.mod(i); ; {
		answer, err := pb.NewKVClient(r.conn(i, of.name)).Txn(ctx, txn(key, mod))
		switch {
		case err != nil:
		case answer.Succeeded:
			of.noteWrite(i, answer.Header.Revision)
		case len(answer.Responses) == 1 && len(answer.Responses[0].GetResponseRange().GetKvs()) == 1:
			mod = answer.Responses[0].GetResponseRange().Kvs[0].ModRevision
			continue
		default:
			err = fmt.Errorf("unexpected conflict on key %s", key)
		}
		r.recorders[Write].Done(due)
		r.record(Kind(of.name), due, err)
		return
	}
}

// update writes object i, which need not exist. The value ends with the due time, for the watchers.
func (r *run) update(ctx context.Context, of *resource, i int, due time.Time) {
	value := of.value(&r.cfg.Workload, i, of.countUpdate(i))
	value = protowire.AppendFixed64(protowire.AppendTag(value, dueField, protowire.Fixed64Type), uint64(due.Sub(r.begin)))
	r.write(ctx, of, i, due, func(key []byte, mod int64) *pb.TxnRequest { return requests.Update(key, mod, value) })
}

// startPod creates a pod, binds it, and writes its status twice.
func (r *run) startPod(ctx context.Context, _ int, due time.Time) {
	i := int(r.pods.next.Add(1)) - 1
	for step := 0; step < 4 && openloop.SleepUntil(ctx, due) == nil; step, due = step+1, due.Add(podStep) {
		r.update(ctx, r.pods, i, due)
	}
}

// endPod marks the oldest pod as terminating, and then deletes it.
func (r *run) endPod(ctx context.Context, _ int, due time.Time) {
	i := int(r.pods.first.Add(1)) - 1
	r.update(ctx, r.pods, i, due)
	if due = due.Add(podStep); openloop.SleepUntil(ctx, due) == nil {
		r.write(ctx, r.pods, i, due, requests.Delete)
	}
}

func (r *run) createEvent(ctx context.Context, _ int, due time.Time) {
	i := int(r.events.next.Add(1)) - 1
	lease, err := r.leaseOf(ctx, r.conn(i, Events), i)
	if err != nil {
		r.record(Events, due, err)
		return
	}
	r.write(ctx, r.events, i, due, func(key []byte, _ int64) *pb.TxnRequest {
		return requests.Create(key, r.events.value(&r.cfg.Workload, i, 0), lease)
	})
}

// expireEvents ends the lease of the oldest events.
func (r *run) expireEvents(ctx context.Context, i int, due time.Time) {
	id := r.events.first.Add(eventsPerLease) / eventsPerLease
	_, err := pb.NewLeaseClient(r.conn(i, Events)).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id})
	r.record(Expiry, due, err)
}

// compact compacts the store of a resource at intervals. Like kube-apiserver, it keeps the last interval's revisions.
func (r *run) compact(ctx context.Context, resource string, from, end time.Time) {
	interval := min(compactionInterval, r.cfg.Measure/(minCompactions+1))
	conn := r.conn(0, resource)
	var compacted, previous int64
	for due := from; due.Before(end) && openloop.SleepUntil(ctx, due) == nil; due = due.Add(interval) {
		if previous > compacted {
			_, err := pb.NewKVClient(conn).Compact(ctx, &pb.CompactionRequest{Revision: previous})
			r.record(Compact, due, err)
			compacted = previous
		}
		var err error
		if previous, err = currentRevision(ctx, conn, resource); err != nil {
			r.fail(err)
		}
	}
}
