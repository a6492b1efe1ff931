//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/rows"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// A cluster has settled when it uses less than 1/settledShare of a processor for settleInterval.
	settleInterval = 5 * time.Millisecond
	settledShare   = 8
	settleTimeout  = 5 * time.Second
	// healthInterval is the time for which etcd's members must have been connected before it changes them.
	healthInterval = 6 * time.Second
)

// A cluster is three members with a filled store.
type cluster struct {
	members process.Cluster
	conns   []*grpc.ClientConn
	http    *http.Transport
	// target has what all members share.
	target rows.Target
}

// startAll starts and fills a cluster of each program.
func (b *bench) startAll(ctx context.Context, name string, programs []program, store rows.Store) (all []*cluster, err error) {
	var lastStart time.Time
	for _, p := range programs {
		fmt.Fprintf(b.progress, "filling the store %q of %s\n", name, p.name)
		c, err := b.start(ctx, p, filepath.Join(b.dir, name+"-"+p.name))
		if err != nil {
			return nil, errors.Join(err, stopAll(all))
		}
		all = append(all, c)
		lastStart = time.Now()
		c.target.Store = store
		if err := rows.Fill(ctx, c.conns[0], &c.target.Store); err != nil {
			return nil, errors.Join(fmt.Errorf("cannot fill %s: %w", p.name, err), stopAll(all))
		}
	}
	time.Sleep(healthInterval - time.Since(lastStart))
	return all, nil
}

func (b *bench) start(ctx context.Context, p program, dir string) (*cluster, error) {
	// etcd's tools lie beside it, with the same suffix.
	tool := func(name string) string {
		return filepath.Join(filepath.Dir(b.etcd.path), strings.Replace(filepath.Base(b.etcd.path), "etcd", name, 1))
	}
	c := &cluster{http: &http.Transport{MaxIdleConnsPerHost: 64}, target: rows.Target{Program: p.path, Etcdctl: tool("etcdctl"), Folder: dir}}
	if p == b.etcd {
		c.target.Program = tool("etcdutl")
	}
	var err error
	c.members, err = process.Start(ctx, p.path, dir, 3, process.Options{Args: []string{"--quota-backend-bytes=8589934592"}, HasConsole: p != b.etcd})
	if err != nil {
		return nil, err
	}
	for _, m := range c.members {
		conn, err := m.Dial()
		if err != nil {
			return nil, errors.Join(err, c.stop())
		}
		c.conns = append(c.conns, conn)
	}
	return c, nil
}

func (c *cluster) stop() error {
	process.CloseAll(c.conns)
	c.http.CloseIdleConnections()
	return server.Each(c.members, (*process.Server).Kill)
}

func stopAll(clusters []*cluster) error { return server.Each(clusters, (*cluster).stop) }

// compactAll frees the past of the stores.
func compactAll(ctx context.Context, clusters []*cluster) error {
	return server.Each(clusters, func(c *cluster) error {
		kv := pb.NewKVClient(c.conns[0])
		now, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("/")}, grpc.WaitForReady(true))
		if err != nil {
			return err
		}
		c.target.Store.Revision = now.Header.Revision
		_, err = kv.Compact(ctx, &pb.CompactionRequest{Revision: now.Header.Revision, Physical: true})
		return err
	})
}

// member returns the leader or a follower.
func (c *cluster) member(ctx context.Context, isFollower bool) (*process.Server, rows.Target, error) {
	leader, err := c.members.Leader(ctx)
	if err != nil {
		return nil, rows.Target{}, err
	}
	at := slices.Index(c.members, leader)
	if isFollower {
		at = (at + 1) % len(c.members)
	}
	t := c.target
	t.Conn = c.conns[at]
	t.Others = slices.Delete(slices.Clone(c.conns), at, at+1)
	t.HTTP = c.http
	t.URL = "http://" + c.members[at].Address
	t.OperatorsURL = c.members[at].OperatorsURL
	return c.members[at], t, nil
}

// cpu returns the processor time of the members, and of all commands that have ended.
func (c *cluster) cpu() (time.Duration, error) {
	var commands syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_CHILDREN, &commands); err != nil {
		return 0, err
	}
	sum := time.Duration(commands.Utime.Nano() + commands.Stime.Nano())
	for _, m := range c.members {
		used, err := m.CPU()
		if err != nil {
			return 0, err
		}
		sum += used
	}
	return sum, nil
}

// settle waits for the work that the members have deferred. It returns their processor time before they were idle.
func (c *cluster) settle() (time.Duration, error) {
	used, err := c.cpu()
	for began := time.Now(); err == nil && time.Since(began) < settleTimeout; {
		before := used
		time.Sleep(settleInterval)
		if used, err = c.cpu(); used-before < settleInterval/settledShare {
			return before, err
		}
	}
	return used, err
}

// allocatedBytes returns what the members have allocated on Go's heap since their start.
func (c *cluster) allocatedBytes(ctx context.Context) (sum int64, err error) {
	for _, m := range c.members {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+m.Address+"/debug/vars", http.NoBody)
		if err != nil {
			return 0, err
		}
		response, err := c.http.RoundTrip(request)
		if err != nil {
			return 0, err
		}
		var vars struct{ Memstats struct{ TotalAlloc int64 } }
		if err := errors.Join(json.NewDecoder(response.Body).Decode(&vars), response.Body.Close()); err != nil {
			return 0, fmt.Errorf("cannot read %s: %w", request.URL, err)
		}
		sum += vars.Memstats.TotalAlloc
	}
	return sum, nil
}
