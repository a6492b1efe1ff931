//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/kubemark/exposition"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/svg"
	"github.com/pebbledash/pebbledash/pkg/sysmon"
)

const (
	debtMetric  = "pebbledash_engine_compaction_debt_bytes"
	syncsMetric = "etcd_disk_wal_fsync_duration_seconds_count"
)

var (
	backlog = &metric{"LSM backlog MiB"}
	// plotted lists the curves of a timeline.
	plotted = []*metric{memory, disk, backlog, p99, cores, diskReads}
)

// timeline holds the state of a store at regular times in a run.
type timeline struct {
	servers  process.Cluster
	progress io.Writer
	points   []timePoint
}

type timePoint struct {
	at        time.Time
	usage     process.Usage
	clientCPU time.Duration
	rss, disk int64
	// metrics holds the sums of debtMetric and syncsMetric.
	metrics map[string]float64
	// writes and p99 describe the writes since the previous point.
	writes int
	p99    float64
}

func (l *timeline) add(ctx context.Context, writes []time.Duration) error {
	p := timePoint{at: time.Now(), clientCPU: sysmon.CPUTime(), writes: len(writes), p99: milliseconds(writes, 0.99), metrics: map[string]float64{}}
	ctx, cancel := context.WithTimeout(ctx, mixSampleInterval)
	defer cancel()
	errs := make([]error, 3)
	p.usage, errs[0] = l.servers.Usage()
	p.rss, errs[1] = l.servers.RSSBytes()
	p.disk, errs[2] = l.servers.DiskBytes()
	for _, s := range l.servers {
		page, err := s.Get(ctx, "/metrics")
		all, parseErr := exposition.Parse(bytes.NewReader(page), func(name string) bool { return name == debtMetric || name == syncsMetric })
		for _, m := range all {
			p.metrics[m.Name] += m.Value
		}
		if err := errors.Join(err, parseErr); err != nil { // This must not end a run of an hour.
			fmt.Fprintf(l.progress, "    cannot read the metrics: %v\n", err)
		}
	}
	if l.points = append(l.points, p); len(l.points) > 1 {
		s := l.between(len(l.points)-2, len(l.points)-1)
		fmt.Fprintf(l.progress, "    %4.0f s", p.at.Sub(l.points[0].at).Seconds())
		for _, m := range append([]*metric{writeRate, clientCores}, plotted...) {
			fmt.Fprintf(l.progress, ", %s %s", m.title, svg.Short(s[m]))
		}
		fmt.Fprintln(l.progress)
	}
	return errors.Join(errs...)
}

// between returns the rates from point i to point j, and the state at point j.
func (l *timeline) between(i, j int) sample {
	from := l.points[i]
	to := l.points[j]
	writes := 0
	for _, p := range l.points[i+1 : j+1] {
		writes += p.writes
	}
	used := to.usage.Since(from.usage)
	seconds := to.at.Sub(from.at).Seconds()
	return sample{
		writeRate: float64(writes) / seconds, serverCPU: per(used.CPU, writes), wakeUps: float64(used.WakeUps) / float64(max(writes, 1)),
		cores: used.CPU.Seconds() / seconds, clientCores: (to.clientCPU - from.clientCPU).Seconds() / seconds,
		diskReads: float64(used.ReadBytes) / 1e6 / seconds, diskWrites: float64(used.WrittenBytes) / 1e6 / seconds,
		syncRate: (to.metrics[syncsMetric] - from.metrics[syncsMetric]) / seconds,
		memory:   mib(to.rss), disk: mib(to.disk), backlog: mib(int64(to.metrics[debtMetric])), p99: to.p99,
	}
}

// draw writes an SVG file with a chart for each curve.
func (l *timeline) draw(path string) error {
	var titles []string
	for _, m := range plotted {
		titles = append(titles, m.title)
	}
	curve := svg.Curve{Color: svg.ColorOf("pebbledash")}
	for i := 1; i < len(l.points); i++ {
		var row []float64
		for _, m := range plotted {
			row = append(row, l.between(i-1, i)[m])
		}
		curve.Minutes = append(curve.Minutes, l.points[i].at.Sub(l.points[0].at).Minutes())
		curve.Rows = append(curve.Rows, row)
	}
	return os.WriteFile(path, svg.Timelines("A store during a run", titles, curve), 0o644)
}
