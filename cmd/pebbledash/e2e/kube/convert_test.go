//go:build linux

package kube

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// envConvert holds the size of the store for TestConversion, in MB.
const envConvert = "PEBBLEDASH_KUBE_CONVERT_MB"

// TestConversion converts three members of etcd below a control plane, as docs/operations/convert.md says. It reports
// the pause beside the estimate of "pebbledash check", and the programs that have exited. It asserts no time.
func TestConversion(t *testing.T) {
	if os.Getenv(envRun) != "1" || os.Getenv(envConvert) == "" {
		t.Skip("measures a pause: use `make kube-convert`")
	}
	t.Run("killed", func(t *testing.T) { measureConversion(t, syscall.SIGKILL) })
	t.Run("stopped", func(t *testing.T) { measureConversion(t, syscall.SIGTERM) })
}

func measureConversion(t *testing.T, signal syscall.Signal) {
	t.Helper()
	b, err := decodeBinaries(os.Getenv(envChildBinaries))
	require.NoError(t, err)
	ours := b.store
	r := &report{}
	b.store = server.Peer(t, "etcd").Path
	t.Cleanup(func() { t.Logf("\n%s", r) })
	c := startCluster(t, layout{members: 3, beginsWithEtcd: true}, workFolder(t), b, r)
	c.kubectl(t, "create", "namespace", nsCrash)
	c.addBallast(t, stormSize(t, envConvert, 0))
	require.Empty(t, c.awaitLeaders(t), "the machine is too busy for this measurement")

	out, err := exec.CommandContext(t.Context(), ours, append([]string{"check", "--"}, c.store[0].args...)...).CombinedOutput()
	require.NoError(t, err, "%s", out)
	for _, line := range regexp.MustCompile(`(?m)^\w+ +(size|time) +(.*)$`).FindAllStringSubmatch(string(out), -1) {
		r.add("check: "+line[1], line[2])
	}

	acked := newLedger()
	stopWrites := c.timeWrites(t, acked)
	waitFor(t, "writes to etcd", func() bool { return acked.len() >= 10 })
	c.check(t)
	began := now()
	for _, m := range c.store {
		require.NoError(t, m.process.Cmd.Process.Signal(signal))
	}
	for _, m := range c.store {
		<-m.process.Exited
	}
	r.addDuration("etcd: signal to exit", now().Sub(began))
	c.bin.store = ours
	r.addDuration("Pebbledash: start to ready", c.startStore(t, c.store...))
	for _, m := range c.store {
		m.process.waitLog(t, 0, "converted etcd's data", stepTimeout)
	}
	had := acked.len()
	waitFor(t, "writes to Pebbledash", func() bool { return acked.len() >= had+10 })
	r.addDuration("longest pause of writes through kube-apiserver", stopWrites())
	r.add("programs that have exited", fmt.Sprint(c.awaitLeaders(t)))
	c.apiserver.check(t)
	c.compareRevisions(t, "one get each", acked.snapshot(), c.getEach(t, configMaps(nsCrash), acked.snapshot()))
}

// timeWrites creates config maps until stop is called, which returns the longest time between two acknowledgements.
func (c *cluster) timeWrites(t *testing.T, acked *ledger) (stop func() time.Duration) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	var longest time.Duration
	writer.Go(func() {
		last := now()
		for i := 0; ctx.Err() == nil; i++ {
			if o, err := c.createWithin(ctx, 5*time.Second, newConfigMap(fmt.Sprint("timed-", i), nil)); err == nil {
				longest = max(longest, now().Sub(last))
				last = now()
				assert.NoError(t, acked.record(o))
			}
			pause(ctx)
		}
	})
	t.Cleanup(writer.Wait)
	return func() time.Duration {
		cancel()
		writer.Wait()
		return longest
	}
}

// awaitLeaders waits until the controller manager and the scheduler have each renewed their lease twice, or have exited.
// It returns the names of those that have exited.
func (c *cluster) awaitLeaders(t *testing.T) (exited []string) {
	t.Helper()
	for _, p := range c.otherProcesses[:2] {
		versions := map[string]bool{}
		waitFor(t, "the lease of "+p.name, func() bool {
			if lease, err := c.api.get(t.Context(), "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/"+p.name); err == nil {
				versions[lease.Metadata.ResourceVersion] = true
			}
			return len(versions) > 2 || p.CheckRunning() != nil
		})
		if p.CheckRunning() != nil {
			exited = append(exited, p.name)
		}
	}
	return exited
}
