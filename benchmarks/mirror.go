//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/benchmarks/corpus"
	"github.com/pebbledash/pebbledash/benchmarks/kubemark/exposition"
	"github.com/pebbledash/pebbledash/benchmarks/mix"
	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/quiet"
)

const (
	copyMode = "mirror-copy"
	// copyTimeout bounds a first copy.
	copyTimeout = time.Hour
	// copyPollInterval is the time between two looks at the mirror's metrics, or at a process's memory.
	copyPollInterval = 200 * time.Millisecond
	// missedRevisions is the number of puts of 1 KiB that a stopped mirror misses.
	missedRevisions = 100_000
)

var (
	anonymousMiB = &metric{"anonymous MiB"}
	databaseMiB  = &metric{"database MiB"}
	extraCPU     = &metric{"extra CPU s"}
	extraMiB     = &metric{"extra MiB"}
	allocatedMiB = &metric{"extra allocated MiB"}

	copyClientsSheet = sheet{
		"mirror-clients", fmt.Sprintf("the source and its clients: %d updates and as many reads a second, from when each was due", quietRate),
		"beside",
		[]*metric{databaseMiB, tookSeconds, p50, p99, worst, mixFailures, extraCPU, extraMiB, allocatedMiB},
	}
	copySheet = sheet{
		"mirror-copy", "the mirror, from its start until it is in step", "task",
		[]*metric{tookSeconds, cpuSeconds, memory, anonymousMiB, disk},
	}
)

// A mirrorRun measures what one program's mirror costs a source.
type mirrorRun struct {
	*turn
	source *mixStore
	pods   *quiet.Resource
	// mirror is nil unless one runs.
	mirror *process.Server
	// idleCores and idleAllocations are the needs of the source in a second, for its clients alone.
	idleCores, idleAllocations float64
}

// runCopies fills the last server with pods. Each other server then makes mirrors of it.
func runCopies(ctx context.Context, turns []*turn) error {
	source := turns[len(turns)-1]
	return withMixStore(ctx, source, func(s *mixStore) error {
		if err := s.chore("the source, filling", func() error { return s.objects.Grow(ctx, mix.OfPods(s.keys)) }); err != nil {
			return err
		}
		ctx, fail := context.WithCancelCause(ctx)
		defer fail(nil)
		pods, err := startQuietResource(ctx, s.all, corpus.Pods, fail)
		if err != nil {
			return err
		}
		for _, t := range turns[:len(turns)-1] {
			r := &mirrorRun{turn: t, source: s, pods: pods}
			if err := errors.Join(r.run(ctx), r.endMirror()); err != nil {
				return errors.Join(fmt.Errorf("%s: %w", t.peer().name, err), context.Cause(ctx))
			}
		}
		return nil
	})
}

// run measures each task of a mirror between two runs of "etcdctl snapshot save", which show the noise.
func (r *mirrorRun) run(ctx context.Context) error {
	if err := r.source.compactFully(ctx); err != nil {
		return err
	}
	save := func(ctx context.Context) error { return r.saveSnapshot(ctx, func() error { return nil }) }
	for _, step := range []struct {
		name string
		fn   func(context.Context) error
	}{
		{"nothing", func(ctx context.Context) error { return openloop.Sleep(ctx, r.measure) }},
		{"snapshot save 1", save},
		{"first copy", func(ctx context.Context) error { return r.follow(ctx, "first copy", r.startMirror) }},
		{"", r.missRevisions},
		{"snapshot save 2", save},
		{"catching up", func(ctx context.Context) error { return r.follow(ctx, "catching up", r.mirror.Start) }},
		{"", func(context.Context) error { return r.endMirror() }},
		{"snapshot save 3", save},
		{"defragmentation", r.defragment},
		{"defragmentation in snapshot save 1", r.defragmentInSave},
		{"defragmentation in first copy", r.defragmentInCopy},
		{"defragmentation in download", r.defragmentInDownload},
		{"defragmentation in snapshot save 2", r.defragmentInSave},
	} {
		var err error
		switch {
		case r.isDefragOnly && step.name != "nothing" && !strings.HasPrefix(step.name, "defragmentation in"):
		case step.name == "":
			err = step.fn(ctx)
		default:
			err = r.measureSource(ctx, step.name, step.fn)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
	}
	return nil
}

func (r *mirrorRun) startMirror(ctx context.Context) (err error) {
	r.mirror, err = r.source.all.StartMirror(ctx, r.peer().binary, r.dir, r.peer().args)
	return err
}

func (r *mirrorRun) endMirror() (err error) {
	if r.mirror != nil {
		err = r.mirror.Kill()
		r.mirror = nil
	}
	return errors.Join(err, os.RemoveAll(r.dir))
}

// follow starts the mirror, and measures it until it is in step.
func (r *mirrorRun) follow(ctx context.Context, task string, start func(context.Context) error) error {
	began := time.Now()
	if err := start(ctx); err != nil {
		return err
	}
	anonymousBytes, err := waitInStep(ctx, r.mirror)
	if err != nil {
		return err
	}
	usage, usageErr := r.mirror.Usage()
	peak, peakErr := r.mirror.PeakBytes()
	space, spaceErr := r.mirror.DiskBytes()
	r.add(copySheet, task, sample{
		tookSeconds: time.Since(began).Seconds(), cpuSeconds: usage.CPU.Seconds(), memory: mib(peak), anonymousMiB: mib(anonymousBytes), disk: mib(space),
	})
	return errors.Join(usageErr, peakErr, spaceErr, checkCopy(ctx, r.mirror, r.keys+quiet.Objects))
}

// missRevisions stops the mirror, and writes to the source.
func (r *mirrorRun) missRevisions(ctx context.Context) error {
	if err := r.mirror.Stop(); err != nil {
		return err
	}
	conn, err := r.source.all[0].Dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	writers, ctx := errgroup.WithContext(ctx)
	writers.SetLimit(128)
	value := bytes.Repeat([]byte("v"), 1<<10)
	for i := range missedRevisions {
		writers.Go(func() error {
			_, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: fmt.Appendf(nil, "/missed/%d", i%1000), Value: value})
			return err
		})
	}
	return writers.Wait()
}

// saveSnapshot runs etcdctl against the member that a mirror follows. It calls meanwhile once the download has begun.
func (r *mirrorRun) saveSnapshot(ctx context.Context, meanwhile func() error) error {
	dir, err := os.MkdirTemp(filepath.Dir(r.dir), "snapshot")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	args := []string{"snapshot", "save", filepath.Join(dir, "db")}
	rename := strings.NewReplacer("--etcd-servers", "--endpoints", "--etcd-cafile", "--cacert", "--etcd-certfile", "--cert", "--etcd-keyfile", "--key")
	for _, arg := range r.source.all[:1].APIServerArgs() {
		args = append(args, rename.Replace(arg))
	}
	folder, name := filepath.Split(r.source.peer().binary)
	both, ctx := errgroup.WithContext(ctx)
	both.Go(func() error {
		if out, err := exec.CommandContext(ctx, folder+strings.Replace(name, "etcd", "etcdctl", 1), args...).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	both.Go(func() error { return afterDownloadBegins(ctx, dir, meanwhile) })
	return both.Wait()
}

// afterDownloadBegins calls fn once a file in the directory has content.
func afterDownloadBegins(ctx context.Context, dir string, fn func() error) error {
	for {
		entries, _ := os.ReadDir(dir) // It might not exist yet.
		for _, e := range entries {
			if info, err := e.Info(); err == nil && info.Size() > 0 {
				return fn()
			}
		}
		if err := openloop.Sleep(ctx, copyPollInterval); err != nil {
			return err
		}
	}
}

// defragment defragments the member that a mirror follows.
func (r *mirrorRun) defragment(ctx context.Context) error {
	conn, err := r.source.all[0].Dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = pb.NewMaintenanceClient(conn).Defragment(ctx, &pb.DefragmentRequest{})
	return err
}

func (r *mirrorRun) defragmentInSave(ctx context.Context) error {
	return r.saveSnapshot(ctx, func() error { return r.defragment(ctx) })
}

func (r *mirrorRun) defragmentInCopy(ctx context.Context) error {
	if err := r.startMirror(ctx); err != nil {
		return err
	}
	return errors.Join(afterDownloadBegins(ctx, r.incomingDir(), func() error { return r.defragment(ctx) }), r.endMirror())
}

func (r *mirrorRun) incomingDir() string { return filepath.Join(r.dir, "data", "incoming") }

// defragmentInDownload kills the mirror once it has the snapshot. The replay would share the source's processors and disk.
func (r *mirrorRun) defragmentInDownload(ctx context.Context) error {
	if err := r.startMirror(ctx); err != nil {
		return err
	}
	both, ctx := errgroup.WithContext(ctx)
	both.Go(func() error {
		return afterDownloadBegins(ctx, r.incomingDir(), func() error { return r.defragment(ctx) })
	})
	both.Go(func() error {
		for began := time.Now(); ; {
			if whole, err := filepath.Glob(filepath.Join(r.incomingDir(), "*.db")); err != nil || len(whole) > 0 {
				fmt.Fprintf(r.progress, "    the download took %.1f s\n", time.Since(began).Seconds())
				return errors.Join(err, r.mirror.Kill())
			}
			if err := errors.Join(r.mirror.CheckRunning(), openloop.Sleep(ctx, copyPollInterval)); err != nil {
				return err
			}
		}
	})
	return errors.Join(both.Wait(), r.endMirror())
}

// measureSource measures the source and its clients while fn runs.
func (r *mirrorRun) measureSource(ctx context.Context, name string, fn func(context.Context) error) error {
	source := r.source.all
	if _, err := settle(source, settleTimeout); err != nil {
		return err
	}
	databaseBytes, sizeErr := gauge(ctx, source[0], "etcd_mvcc_db_total_size_in_bytes")
	allocatedBefore, allocatedErr := gauge(ctx, source[0], "go_memstats_alloc_bytes_total")
	if err := errors.Join(sizeErr, allocatedErr); err != nil {
		return err
	}
	stopClients := r.startClients(ctx)
	stopSampling := sampleGrowth(ctx, source[0])
	usage, took, err := measureUsage(source, func() error { return fn(ctx) })
	growth, growthErr := stopSampling()
	row := stopClients()
	allocated, allocatedErr := gauge(ctx, source[0], "go_memstats_alloc_bytes_total")
	allocated -= allocatedBefore
	if r.idleCores == 0 {
		r.idleCores = usage.CPU.Seconds() / took.Seconds()
		r.idleAllocations = allocated / took.Seconds()
	}
	row[databaseMiB] = mib(int64(databaseBytes))
	row[tookSeconds] = took.Seconds()
	row[extraCPU] = usage.CPU.Seconds() - r.idleCores*took.Seconds()
	row[extraMiB] = mib(growth)
	row[allocatedMiB] = mib(int64(allocated - r.idleAllocations*took.Seconds()))
	r.add(copyClientsSheet, name, row)
	fmt.Fprintf(r.progress, "  %s: %.1f s; the worst wait was %.0f ms\n", name, took.Seconds(), row[worst])
	return errors.Join(err, growthErr, allocatedErr)
}

// sampleGrowth watches a server's anonymous memory. stop returns by how much that has risen at most.
func sampleGrowth(ctx context.Context, server *process.Server) (stop func() (int64, error)) {
	ctx, cancel := context.WithCancel(ctx)
	var sampler errgroup.Group
	var growth int64
	sampler.Go(func() error {
		first, err := server.AnonymousBytes()
		for err == nil && openloop.Sleep(ctx, copyPollInterval) == nil {
			var now int64
			now, err = server.AnonymousBytes()
			growth = max(growth, now-first)
		}
		return err
	})
	return func() (int64, error) {
		cancel()
		err := sampler.Wait()
		return growth, err
	}
}

// startClients updates and reads pods until stop is called.
func (r *mirrorRun) startClients(ctx context.Context) (stop func() sample) {
	begin := time.Now()
	end := begin.Add(r.measure + copyTimeout)
	recorder := openloop.NewRecorder(begin, end)
	var failures atomic.Int64
	var clients sync.WaitGroup
	// The requests do not use scheduleCtx, so that slow ones at the end are measured too.
	scheduleCtx, endSchedule := context.WithCancel(ctx)
	for seed, send := range []func(context.Context, int) error{r.pods.Write, r.pods.Read} {
		clients.Go(func() {
			openloop.Run(scheduleCtx, quietRate, uint64(seed+1), begin, end, func(i int, due time.Time) {
				err := send(ctx, i)
				recorder.Done(due)
				if err != nil && failures.Add(1) == 1 {
					fmt.Fprintf(r.progress, "    the first failure: %v\n", err)
				}
			})
		})
	}
	return func() sample {
		endSchedule()
		clients.Wait()
		return withLatencies(sample{mixFailures: float64(failures.Load())}, recorder.Latencies())
	}
}

// waitInStep returns the most anonymous memory that it has seen the mirror use.
func waitInStep(ctx context.Context, mirror *process.Server) (peakBytes int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	for {
		inStep, err := gauge(ctx, mirror, "pebbledash_mirror_in_step")
		anonymous, memoryErr := mirror.AnonymousBytes()
		peakBytes = max(peakBytes, anonymous)
		if err := errors.Join(err, memoryErr, mirror.CheckRunning()); err != nil || inStep == 1 {
			return peakBytes, err
		}
		if err := openloop.Sleep(ctx, copyPollInterval); err != nil {
			return 0, err
		}
	}
}

// gauge returns the value of a server's metric that has no labels.
func gauge(ctx context.Context, server *process.Server, name string) (float64, error) {
	page, err := server.Get(ctx, "/metrics")
	if err != nil {
		return 0, err
	}
	samples, err := exposition.Parse(bytes.NewReader(page), func(n string) bool { return n == name })
	if err != nil || len(samples) == 0 {
		return 0, errors.Join(fmt.Errorf("cannot read the metric %s", name), err)
	}
	return samples[0].Value, nil
}

// checkCopy fails unless the mirror has all pods.
func checkCopy(ctx context.Context, mirror *process.Server, pods int) error {
	conn, err := mirror.Dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	got, err := mix.CountOf(ctx, conn, mix.Pods)
	if err == nil && got != int64(pods) {
		return fmt.Errorf("the mirror is in step with %d of %d pods", got, pods)
	}
	return err
}
