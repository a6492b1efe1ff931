//go:build linux

package overload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/benchmarks/corpus"
	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/raw"
	"github.com/pebbledash/pebbledash/benchmarks/requests"
	"github.com/pebbledash/pebbledash/benchmarks/workload"
)

const (
	nodes = 100
	// period is how often a node renews its lease. Kubernetes' period of ten seconds would give too few samples.
	period = 2 * time.Second
	// nodesNice is the nice value of the process that simulates the nodes.
	nodesNice = -10

	// writers is the number of clients that create events in a closed loop. It is ten times
	// kube-apiserver's default limit of concurrent writes.
	writers      = 2000
	writersConns = 20
	// backoff is a writer's average wait after a refusal.
	backoff = 100 * time.Millisecond

	// lists is the number of clients that repeatedly list all pods, without paging.
	lists = 10
	pods  = 2500
	// minPodBytes is below the size of every pod.
	minPodBytes = 2 << 10
)

// Report holds the results of one client process.
type Report struct {
	// Latencies are the sorted latencies of lease renewals. Only a client of kind Nodes reports them.
	Latencies []time.Duration `json:",omitempty"`
	// Done counts the answered requests.
	Done int64
	// Refused counts the requests that were refused because of overload.
	Refused int64
}

// The kinds of clients.
const (
	Nodes = "nodes"
	Storm = "storm"
	Lists = "lists"
)

// Main runs a client process and writes its Report to out. args are the kind of client, the
// server's address, and the durations of warm-up and measurement.
func Main(ctx context.Context, args []string, out io.Writer) error {
	if len(args) != 4 {
		return errors.New("expected 4 arguments: client kind, server address, warm-up duration and measurement duration")
	}
	warmup, err1 := time.ParseDuration(args[2])
	measure, err2 := time.ParseDuration(args[3])
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	run, ok := map[string]func(context.Context, *client) error{Nodes: renew, Storm: storm, Lists: list}[args[0]]
	if !ok {
		return fmt.Errorf("unknown client kind %q", args[0])
	}
	c := &client{address: args[1]}
	// The nodes' latency should not include waiting for a CPU. So give the nodes a high priority, and the other clients
	// a low one.
	if args[0] == Nodes {
		_ = syscall.Setpriority(syscall.PRIO_PGRP, 0, nodesNice) // Only root may raise a priority.
	} else if err := setIdlePolicy(); err != nil {
		return err
	}
	begin := time.Now()
	c.from, c.to = begin.Add(warmup), begin.Add(warmup+measure)
	ctx, cancel := context.WithDeadline(ctx, c.to.Add(30*time.Second))
	defer cancel()
	if err := run(ctx, c); err != nil {
		return err
	}
	slices.Sort(c.latencies)
	return json.NewEncoder(out).Encode(Report{Latencies: c.latencies, Done: c.done.Load(), Refused: c.refused.Load()})
}

// setIdlePolicy sets the scheduling policy of all threads to SCHED_IDLE. New threads inherit the policy.
func setIdlePolicy() error {
	for range 2 { // The second pass covers threads that started during the first.
		threads, err := os.ReadDir("/proc/self/task")
		if err != nil {
			return err
		}
		for _, t := range threads {
			id, err := strconv.Atoi(t.Name())
			if err != nil {
				return err
			}
			err = unix.SchedSetAttr(id, &unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_IDLE}, 0)
			if err != nil && !errors.Is(err, unix.ESRCH) {
				return err
			}
		}
	}
	return nil
}

// client holds the settings and counters of one load-generating process. Its goroutines share them.
type client struct {
	address string
	// The measurement covers the interval [from, to).
	from, to time.Time

	done, refused atomic.Int64
	// mu guards latencies.
	mu        sync.Mutex
	latencies []time.Duration
}

// countResponse counts a response. It returns err, unless err is a refusal because of overload.
func (c *client) countResponse(err error, began time.Time) error {
	counts := !began.Before(c.from) && began.Before(c.to)
	switch {
	case status.Code(err) == codes.ResourceExhausted:
		if counts {
			c.refused.Add(1)
		}
		return nil
	case err == nil && counts:
		c.done.Add(1)
	}
	return err
}

// renew simulates nodes that renew their leases. Each node sends one transaction per period, as kube-apiserver
// would on its behalf.
func renew(ctx context.Context, c *client) error {
	leases, err := corpus.LoadPopulation(corpus.NodeLeases)
	if err != nil {
		return err
	}
	conn, err := process.Dial(c.address)
	if err != nil {
		return err
	}
	defer conn.Close()
	kv := pb.NewKVClient(conn)
	return workload.InParallel(nodes, func(i int) error {
		key := fmt.Appendf(nil, "/registry/leases/kube-node-lease/node-%03d", i)
		r, err := kv.Range(ctx, &pb.RangeRequest{Key: key, Limit: 1})
		if err != nil {
			return err
		}
		var mod int64
		if len(r.Kvs) > 0 {
			mod = r.Kvs[0].ModRevision
		}
		next := time.Now().Add(period * time.Duration(i) / nodes)
		for n := 0; next.Before(c.to); n++ {
			if err := openloop.SleepUntil(ctx, next); err != nil {
				return err
			}
			began := time.Now()
			t, err := kv.Txn(ctx, requests.Update(key, mod, leases.Value(i, n)))
			took := time.Since(began)
			switch {
			case err == nil && !t.Succeeded:
				return fmt.Errorf("key %s was modified by another client", key)
			case err == nil:
				mod = t.Header.Revision
			}
			if err := c.countResponse(err, began); err != nil {
				return err
			}
			if err == nil && !began.Before(c.from) {
				c.mu.Lock()
				c.latencies = append(c.latencies, took)
				c.mu.Unlock()
			}
			next = next.Add(period)
		}
		return nil
	})
}

// storm runs the clients that create events. They use WaitForReady, because connecting to an overloaded server is slow.
func storm(ctx context.Context, c *client) error {
	events, err := corpus.LoadPopulation(corpus.Events)
	if err != nil {
		return err
	}
	conns, err := process.DialMany(writersConns, c.address)
	if err != nil {
		return err
	}
	defer process.CloseAll(conns)
	run := strconv.FormatInt(time.Now().UnixNano(), 36)
	return workload.InParallel(writers, func(i int) error {
		kv := pb.NewKVClient(conns[i%len(conns)])
		for n := 0; time.Now().Before(c.to); n++ {
			began := time.Now()
			key := fmt.Appendf(nil, "/registry/events/default/%s.%04d.%d", run, i, n)
			_, err := kv.Txn(ctx, requests.Update(key, 0, events.Value(n*writers+i, 0)), grpc.WaitForReady(true))
			if err := c.countResponse(err, began); err != nil {
				return err
			}
			if err != nil { // The server refused the request, so back off.
				if err := openloop.Sleep(ctx, rand.N(2*backoff)); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// list reads all pods over and over, on several connections in parallel.
func list(ctx context.Context, c *client) error {
	conns, err := process.DialMany(lists, c.address)
	if err != nil {
		return err
	}
	defer process.CloseAll(conns)
	return workload.InParallel(lists, func(i int) error {
		for time.Now().Before(c.to) {
			began := time.Now()
			var m raw.Message
			err := conns[i].Invoke(ctx, pb.KV_Range_FullMethodName, allPods(), &m, raw.Option(),
				grpc.MaxCallRecvMsgSize(1<<30), grpc.WaitForReady(true))
			size := m.Size()
			m.Free()
			if err := c.countResponse(err, began); err != nil {
				return err
			}
			if err != nil {
				if err := openloop.Sleep(ctx, backoff); err != nil {
					return err
				}
			} else if size < pods*minPodBytes {
				return fmt.Errorf("listing all pods returned only %d bytes", size)
			}
		}
		return nil
	})
}

func allPods() *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte("/registry/pods/"), RangeEnd: []byte("/registry/pods0")}
}

// Prepare writes the keys that the list requests will read.
func Prepare(ctx context.Context, address string) error {
	population, err := corpus.LoadPopulation(corpus.Pods)
	if err != nil {
		return err
	}
	conn, err := process.Dial(address)
	if err != nil {
		return err
	}
	defer conn.Close()
	kv := pb.NewKVClient(conn)
	const at = 64
	return workload.InParallel(at, func(i int) error {
		for n := i; n < pods; n += at {
			key := fmt.Appendf(nil, "/registry/pods/default/pod-%06d", n)
			if _, err := kv.Put(ctx, &pb.PutRequest{Key: key, Value: population.Value(n, 0)}); err != nil {
				return err
			}
		}
		return nil
	})
}
