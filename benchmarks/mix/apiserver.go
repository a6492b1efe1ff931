package mix

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/pebbledash/pebbledash/benchmarks/listing"
	"github.com/pebbledash/pebbledash/benchmarks/raw"
)

// quietResources is the number of resources that are watched but never change.
const quietResources = 62

// apiServer has a connection for each resource, and watches all resources but events.
type apiServer struct {
	conns    map[string]*grpc.ClientConn
	watchers []*watcher
	stop     context.CancelFunc
	running  sync.WaitGroup
}

// watcher follows one resource, as kube-apiserver's watch cache does.
type watcher struct {
	resource *resource
	conn     *grpc.ClientConn
	// revision is that of the last event or list.
	revision atomic.Int64
	// events equals resource.writes once all events have arrived, unless hasListed is set.
	events    atomic.Int64
	hasListed atomic.Bool
}

func (c *Cluster) connect(ctx context.Context, number int, a *apiServer) error {
	resources := []*resource{c.events, c.leases, c.nodes, c.pods}
	for i := range quietResources {
		resources = append(resources, &resource{name: fmt.Sprintf("quiet%02d", i)})
	}
	for _, r := range resources {
		conn, err := c.dial(number, r.name)
		if err != nil {
			return err
		}
		a.conns[r.name] = conn
		revision, err := currentRevision(ctx, conn, r.name)
		if err != nil {
			return err
		}
		if r != c.events {
			w := &watcher{resource: r, conn: conn}
			writes, _ := r.written()
			w.events.Store(writes)
			w.revision.Store(revision)
			a.watchers = append(a.watchers, w)
		}
	}
	return nil
}

func (a *apiServer) close() {
	a.stop()
	a.running.Wait()
	for _, conn := range a.conns {
		_ = conn.Close() // An error is harmless, because all calls have finished.
	}
}

// errCompacted means that a watch needs revisions that have been compacted.
var errCompacted = errors.New("the watch's revision has been compacted")

// startWatches starts a kube-apiserver's watches. After a restart each begins with a list, and startWatches returns
// when the lists have ended.
func (r *run) startWatches(ctx context.Context, a *apiServer, isRestart bool) {
	a.stop()
	a.running.Wait()
	ctx, a.stop = context.WithCancel(ctx)
	var lists sync.WaitGroup
	defer lists.Wait()
	for _, w := range a.watchers {
		lists.Add(1)
		a.running.Go(func() {
			var err error
			if isRestart {
				err = w.list(ctx)
			}
			lists.Done()
			for err == nil {
				// A short run compacts so often that a long list can be overtaken. kube-apiserver then lists again.
				if err = r.follow(ctx, w, a == r.apiServers[0]); isRestart && errors.Is(err, errCompacted) {
					err = w.list(ctx)
				}
			}
			if ctx.Err() == nil {
				r.fail(fmt.Errorf("the watch of %s: %w", w.resource.name, err))
			}
		})
	}
}

func (w *watcher) list(ctx context.Context) error {
	w.hasListed.Store(true)
	for {
		// etcd ends a streamed list if its revision is compacted meanwhile.
		if list, err := listing.Request(ctx, w.conn, listing.Stream, Range(w.resource.name)); status.Code(err) != codes.OutOfRange {
			w.revision.Store(list.Revision)
			return err
		}
	}
}

// The protobuf field numbers in a WatchResponse; see rpc.proto.
const (
	responseCanceled = 4
	responseEvents   = 11
	eventKV          = 2
	kvMod            = 3
	kvValue          = 5
)

// follow receives events until an error occurs.
func (r *run) follow(ctx context.Context, w *watcher, isTimed bool) error {
	all := Range(w.resource.name)
	stream, err := raw.Watch(ctx, w.conn, &pb.WatchCreateRequest{
		Key: all.Key, RangeEnd: all.RangeEnd, StartRevision: w.revision.Load() + 1, PrevKv: true, ProgressNotify: true,
	})
	var data []byte
	for err == nil {
		var m raw.Message
		if err := stream.RecvMsg(&m); err != nil {
			return err
		}
		data = m.TakeInto(data)
		malformed := raw.Fields(data, func(number protowire.Number, event []byte, _ uint64) {
			if number == responseCanceled {
				err = errCompacted
			}
			if number != responseEvents {
				return
			}
			kv := raw.Bytes(event, eventKV)
			w.events.Add(1)
			if mod := raw.Varint(kv, kvMod); w.revision.Swap(mod) >= mod {
				err = fmt.Errorf("revision %d is out of order", mod)
			}
			if value := raw.Bytes(kv, kvValue); isTimed && len(value) > 0 {
				r.recorders[Watched].Done(r.begin.Add(time.Duration(binary.LittleEndian.Uint64(value[len(value)-protowire.SizeFixed64():]))))
			}
		})
		err = errors.Join(err, malformed)
	}
	return err
}

// isComplete reports whether the events of all acknowledged writes have arrived.
func (w *watcher) isComplete() bool {
	writes, last := w.resource.written()
	return w.revision.Load() >= last && (w.hasListed.Load() || w.events.Load() >= writes)
}
