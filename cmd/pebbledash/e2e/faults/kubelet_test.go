//go:build linux

package faults

import (
	"context"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// pod simulates a Kubernetes pod that runs one member. Its methods do the work of the kubelet.
type pod struct {
	*member
	set *statefulSet
	// readySince is nil while the pod is not ready.
	readySince atomic.Pointer[time.Time]
	// stopSupervising stops the probes and the restarts of the container. The container's process keeps running.
	stopSupervising func()
}

func seconds[N int32 | int64](n N) time.Duration { return time.Duration(n) * time.Second }

// start starts the container, and restarts it whenever it exits or fails its startup or liveness probe.
func (p *pod) start(more ...string) {
	s := p.set
	var initial []string
	for _, other := range s.pods {
		initial = append(initial, other.name+"="+other.peerURL())
	}
	var err error
	p.srv, err = server.New(server.Config{
		Binary: s.wrapper(p.member), DataDir: p.flag("data-dir"), LogPath: filepath.Join(s.logs, p.name+".log"),
		Args: slices.Concat(p.flags(), []string{"--initial-cluster=" + strings.Join(initial, ",")}, more),
	})
	require.NoError(s.t, err)
	require.NoError(s.t, p.srv.StartAsync())
	ctx, cancel := context.WithCancel(s.t.Context())
	var kubelet sync.WaitGroup
	kubelet.Go(func() {
		for p.runProbes(ctx); ctx.Err() == nil; p.runProbes(ctx) {
			s.restarts.Add(1)
			p.terminate()
			<-s.clk.After(time.Second)
			assert.NoError(s.t, p.srv.StartAsync())
		}
	})
	p.stopSupervising = func() {
		cancel()
		kubelet.Wait()
	}
	s.t.Cleanup(p.stopSupervising)
}

// runProbes runs the probes until the container exits or fails its startup or liveness probe.
func (p *pod) runProbes(ctx context.Context) {
	defer p.readySince.Store(nil)
	var readiness sync.WaitGroup
	defer readiness.Wait()
	ctx, cancel := p.srv.WhileRunning(ctx)
	defer cancel()
	c := p.set.container()
	for probe, failures := c.StartupProbe, int32(0); failures < probe.FailureThreshold && p.awaitPeriod(ctx, probe); {
		switch {
		case p.passes(ctx, probe):
			if probe == c.StartupProbe {
				readiness.Go(func() { p.watchReadiness(ctx, c.ReadinessProbe) })
			}
			probe, failures = c.LivenessProbe, 0
		case ctx.Err() == nil:
			failures++
			p.set.probeFailures.Add(1)
		}
	}
}

func (p *pod) watchReadiness(ctx context.Context, probe *corev1.Probe) {
	for failures := int32(0); ctx.Err() == nil; p.awaitPeriod(ctx, probe) {
		if p.passes(ctx, probe) {
			failures = 0
			p.readySince.CompareAndSwap(nil, new(p.set.clk.Now()))
		} else if failures++; failures >= probe.FailureThreshold {
			p.readySince.Store(nil)
		}
	}
}

// awaitPeriod waits for the probe's period. It returns false if ctx is done first.
func (p *pod) awaitPeriod(ctx context.Context, probe *corev1.Probe) bool {
	select {
	case <-p.set.clk.After(seconds(probe.PeriodSeconds) / p.set.speedup):
		return true
	case <-ctx.Done():
		return false
	}
}

func (p *pod) passes(ctx context.Context, probe *corev1.Probe) bool {
	ctx, cancel := context.WithTimeout(ctx, seconds(probe.TimeoutSeconds))
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+p.port(probe.HTTPGet.Port.StrVal)+probe.HTTPGet.Path, http.NoBody)
	if err != nil {
		return false
	}
	res, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return false
	}
	defer res.Body.Close()
	return res.StatusCode < http.StatusBadRequest
}

// terminate sends SIGTERM, and SIGKILL after the grace period.
func (p *pod) terminate() {
	s := p.set
	if err := p.srv.Signal(syscall.SIGTERM); err != nil {
		s.t.Error(err) // Not Fatal, because this might not be the test's goroutine.
	}
	select {
	case <-p.srv.Exited():
	case <-s.clk.After(seconds(*s.manifest.Spec.Template.Spec.TerminationGracePeriodSeconds)):
		assert.NoError(s.t, p.srv.Kill())
	}
}

// delete imitates kubectl delete pod.
func (p *pod) delete() {
	p.stopSupervising()
	p.terminate()
}
