//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/raw"
)

const (
	mirrorName = "mirror"
	// mirrorIndex gives the mirror the ports after those of all possible members.
	mirrorIndex = maxMembers

	// probeKey is written directly to etcd, probeRate times a second.
	probeKey  = "/kubemark/probe"
	probeRate = 5
)

func mirrorURL() string { return memberURL(clientPort, mirrorIndex) }

// mirrorResult holds what a run with a mirror adds to a turn's result. A turn without a mirror has only puts.
type mirrorResult struct {
	// puts has the sorted latencies of the probe's puts.
	puts []time.Duration
	// lag has the sorted times from etcd's answer to a put until its event came from the mirror.
	lag []time.Duration
	// lagFromRequest has the same from the put's sending. The commit lies between the request and the answer.
	lagFromRequest []time.Duration
	used           process.Usage
	peakBytes      int64
	drill          drillTimes
}

// startMirror starts a mirror of the store, and waits until it is in step.
func (c *cluster) startMirror(ctx context.Context) error {
	s := c.store
	folder := filepath.Join(c.dir, mirrorName)
	args := slices.Concat([]string{
		"mirror", "--from=" + strings.Join(s.urls[:s.machines], ","), "--data-dir=" + dataDir(folder),
		"--listen-client-urls=" + mirrorURL(), "--listen-peer-urls=" + memberURL(peerPort, mirrorIndex),
		"--listen-operators-urls=" + memberURL(operatorsPort, mirrorIndex), "--watch-progress-notify-interval=5s", "--admit-all-certs",
	},
		s.tlsArgs("--from-cacert", "--from-cert", "--from-key"),
		s.tlsArgs("--trusted-ca-file", "--cert-file", "--key-file"),
		s.tlsArgs("--peer-trusted-ca-file", "--peer-cert-file", "--peer-key-file"))
	c.mirror = &child{name: mirrorName, binary: s.binaries[storePebbledash], args: args, dir: c.dir, data: folder}
	if err := c.mirror.start(); err != nil {
		return err
	}
	c.others = append(c.others, c.mirror)
	return c.mirror.wait(ctx, readyTimeout, func(ctx context.Context) bool {
		samples, err := s.metricAt(ctx, mirrorURL(), "pebbledash_mirror_in_step")
		return err == nil && len(samples) > 0 && samples[0].Value == 1
	})
}

// probe measures the mirror's lag. Its puts also run in the turns without a mirror, so that etcd has the same load in
// both. Its watch is at the mirror.
type probe struct {
	mu sync.Mutex // guards the fields below
	// puts has the times of the successful puts, by revision.
	puts map[int64]probePut
	// arrivals has the times at which the events came from the mirror, by revision.
	arrivals map[int64]time.Time
	// err is the first error of a put or of the watch.
	err error
}

type probePut struct{ sent, answered time.Time }

// measureWithProbe runs the load beside a probe, and then fills in the probe's part of the result.
func (t *turn) measureWithProbe(ctx context.Context, load func(context.Context) error) error {
	c := t.cluster
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p := &probe{puts: map[int64]probePut{}, arrivals: map[int64]time.Time{}}
	source, err := c.store.dial(c.store.urls[0])
	if err != nil {
		return err
	}
	defer source.Close()
	if c.mirror != nil {
		mirror, err := c.store.dial(mirrorURL())
		if err != nil {
			return err
		}
		defer mirror.Close()
		stream, err := raw.Watch(ctx, mirror, &pb.WatchCreateRequest{Key: []byte(probeKey)})
		if err != nil {
			return fmt.Errorf("cannot watch the mirror: %w", err)
		}
		go p.receive(stream)
	}
	scheduleCtx, endSchedule := context.WithCancel(ctx)
	var putter sync.WaitGroup
	putter.Go(func() {
		// Random times cannot fall into step with a timer of the mirror.
		begin := time.Now()
		openloop.Run(scheduleCtx, probeRate, 1, begin, begin.Add(math.MaxInt64), func(int, time.Time) { p.put(ctx, source) })
	})
	err = load(ctx)
	endSchedule()
	putter.Wait()
	if err != nil {
		return err
	}
	if c.mirror != nil {
		if err := c.waitUntil(ctx, "the probe's events", func(context.Context) bool { return p.hasEnded() }); err != nil {
			return err
		}
	}
	return p.record(&t.result.mirror)
}

func (p *probe) put(ctx context.Context, conn *grpc.ClientConn) {
	sent := time.Now()
	answer, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte(probeKey)})
	answered := time.Now()
	if err != nil {
		p.fail(fmt.Errorf("the probe's put has failed: %w", err))
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.puts[answer.Header.Revision] = probePut{sent, answered}
}

func (p *probe) receive(stream grpc.ClientStream) {
	for {
		var response pb.WatchResponse
		err := stream.RecvMsg(&response)
		arrival := time.Now()
		if err == nil && response.Canceled {
			err = errors.New(response.CancelReason)
		}
		if err != nil {
			p.fail(fmt.Errorf("the probe's watch has ended: %w", err))
			return
		}
		p.mu.Lock()
		for _, event := range response.Events {
			p.arrivals[event.Kv.ModRevision] = arrival
		}
		p.mu.Unlock()
	}
}

func (p *probe) fail(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err == nil {
		p.err = err
	}
}

// hasEnded reports whether all events have arrived, or the probe has failed. REQUIRES: no put is in flight.
func (p *probe) hasEnded() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.err != nil || len(p.arrivals) >= len(p.puts)
}

func (p *probe) record(r *mirrorResult) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for revision, put := range p.puts {
		r.puts = append(r.puts, put.answered.Sub(put.sent))
		if arrival, ok := p.arrivals[revision]; ok {
			// The event can overtake the answer.
			r.lag = append(r.lag, max(arrival.Sub(put.answered), 0))
			r.lagFromRequest = append(r.lagFromRequest, arrival.Sub(put.sent))
		}
	}
	slices.Sort(r.puts)
	slices.Sort(r.lag)
	slices.Sort(r.lagFromRequest)
	return p.err
}

// sourceFigures lists the rows that show what a mirror costs etcd's clients.
var sourceFigures = []figure{
	{"an update by kube-apiserver's histogram: p99 ms", func(r *result) float64 { return 1000 * r.updates().Quantile(0.99) }},
	{"an update of a config map at its client: p99 ms", func(r *result) float64 { return 1000 * seconds(r.callLatencies["update configmaps"], 0.99) }},
	{"a direct put: p50 ms", func(r *result) float64 { return 1000 * seconds(r.mirror.puts, 0.5) }},
	{"a direct put: p99 ms", func(r *result) float64 { return 1000 * seconds(r.mirror.puts, 0.99) }},
}

var mirrorCostFigures = []figure{
	{"CPU s", func(r *result) float64 { return r.mirror.used.CPU.Seconds() }},
	{"peak RSS MiB", func(r *result) float64 { return mib(r.mirror.peakBytes) }},
	{"written MB", func(r *result) float64 { return float64(r.mirror.used.WrittenBytes) / 1e6 }},
}

var mirrorFigures = slices.Concat(mirrorCostFigures, []figure{
	{"lag from etcd's answer: p50 ms", func(r *result) float64 { return 1000 * seconds(r.mirror.lag, 0.5) }},
	{"lag from etcd's answer: p99 ms", func(r *result) float64 { return 1000 * seconds(r.mirror.lag, 0.99) }},
	{"lag from the request: p50 ms", func(r *result) float64 { return 1000 * seconds(r.mirror.lagFromRequest, 0.5) }},
	{"lag from the request: p99 ms", func(r *result) float64 { return 1000 * seconds(r.mirror.lagFromRequest, 0.99) }},
	{"lag from the request: worst ms", func(r *result) float64 { return 1000 * seconds(r.mirror.lagFromRequest, 1) }},
	{"puts that measured it", func(r *result) float64 { return float64(len(r.mirror.lag)) }},
})

func (r *report) writeMirror(w io.Writer) error {
	mirrored := []string{storeMirrored}
	switch {
	case !r.plan.hasMirror():
		return nil
	case r.plan.isTry:
		return r.compare(w, "the mirror", mirrored, mirrorCostFigures)
	}
	if err := r.compare(w, "the store's writes", r.plan.stores, sourceFigures); err != nil {
		return err
	}
	if err := r.compare(w, "the mirror, under the same load", mirrored, mirrorFigures); err != nil {
		return err
	}
	return r.compare(w, "after the load: an undo, and a promotion", mirrored, drillFigures)
}
