//go:build linux

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/overload"
)

// overloadClient is the first argument of a child process that runs the overload benchmark's clients.
const overloadClient = "overload-client"

// The columns of the overload tables.
var (
	quiet50       = &metric{"quiet p50 ms"}
	quiet99       = &metric{"quiet p99 ms"}
	loaded50      = &metric{"loaded p50 ms"}
	loaded99      = &metric{"loaded p99 ms"}
	loadedMax     = &metric{"loaded max ms"}
	ratio99       = &metric{"p99 ratio"}
	refused       = &metric{"refused"}
	eventRate     = &metric{"events/s"}
	eventsRefused = &metric{"events refused/s"}
	listRate      = &metric{"lists/s"}
	listsRefused  = &metric{"lists refused/s"}
	quietRSS      = &metric{"quiet RSS MiB"}

	overloadColumns        = []*metric{quiet50, quiet99, loaded50, loaded99, loadedMax, ratio99, refused}
	overloadTrafficColumns = []*metric{eventRate, eventsRefused, listRate, listsRefused, cores, quietRSS, memory}
)

// The tables of the overload benchmark.
var (
	overloadSheet        = sheet{"overload", "renewals of node leases", "", overloadColumns}
	overloadTrafficSheet = sheet{"overload-around", "around them, while loaded", "", overloadTrafficColumns}
)

// runOverload measures the renewals of node leases, first on an idle server and then on an overloaded one.
func runOverload(ctx context.Context, t *turn) (err error) {
	p := t.plan
	server, stop, err := t.start(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	address := server[0].Address
	if err := overload.Prepare(ctx, address); err != nil {
		return err
	}
	quietReport, err := runClients(ctx, overload.Nodes, address, p.warmup, p.measure)
	if err != nil {
		return err
	}
	before, err := server.PeakBytes()
	if err != nil {
		return err
	}

	// The overload must begin before the nodes start renewing, and end after they stop.
	const slack = 2 * time.Second
	trafficReports := make([]*overload.Report, len(p.overloadKinds))
	ended := make(chan error, len(p.overloadKinds))
	for i, kind := range p.overloadKinds {
		go func() {
			r, err := runClients(ctx, kind, address, 2*p.warmup, p.measure+slack)
			trafficReports[i] = r
			ended <- err
		}()
	}
	select {
	case <-time.After(p.warmup):
	case err := <-ended:
		return errors.Join(errors.New("the clients that generate the overload stopped early"), err)
	}
	used, err := server.Usage()
	if err != nil {
		return err
	}
	began := time.Now()
	profiled := make(chan error, 1)
	go func() { profiled <- takeProfile(ctx, server[0], t.profileName("overload"), p.measure) }()
	loadedReport, err := runClients(ctx, overload.Nodes, address, p.warmup, p.measure)
	if err != nil {
		return err
	}
	after, err := server.Usage()
	if err != nil {
		return err
	}
	took := time.Since(began)
	for range trafficReports {
		err = errors.Join(err, <-ended)
	}
	if err := errors.Join(err, <-profiled); err != nil {
		return err
	}
	peak, err := server.PeakBytes()
	if err != nil {
		return err
	}
	seconds := (p.measure + slack).Seconds()
	ms := func(r *overload.Report, q float64) float64 { return milliseconds(r.Latencies, q) }
	one := sample{
		quiet50: ms(quietReport, 0.5), quiet99: ms(quietReport, 0.99),
		loaded50: ms(loadedReport, 0.5), loaded99: ms(loadedReport, 0.99), loadedMax: ms(loadedReport, 1),
		ratio99: ms(loadedReport, 0.99) / ms(quietReport, 0.99), refused: float64(loadedReport.Refused),
		cores:    (after.CPU - used.CPU).Seconds() / took.Seconds(),
		quietRSS: mib(before), memory: mib(peak),
	}
	for i, r := range trafficReports {
		done, refusedRate := float64(r.Done)/seconds, float64(r.Refused)/seconds
		if p.overloadKinds[i] == overload.Storm {
			one[eventRate], one[eventsRefused] = done, refusedRate
		} else {
			one[listRate], one[listsRefused] = done, refusedRate
		}
	}
	t.add(overloadSheet, "", one)
	t.add(overloadTrafficSheet, "", one)
	return nil
}

// runClients runs the clients of the given kind in a child process, and returns that process's report.
func runClients(ctx context.Context, kind, address string, warmup, measure time.Duration) (*overload.Report, error) {
	executable, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, executable, overloadClient, kind, address, warmup.String(), measure.String())
	var out, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Run(); err != nil {
		return nil, fmt.Errorf("the %s client process failed: %w: %s", kind, err, strings.TrimSpace(stderr.String()))
	}
	var r overload.Report
	return &r, json.Unmarshal(out.Bytes(), &r)
}
