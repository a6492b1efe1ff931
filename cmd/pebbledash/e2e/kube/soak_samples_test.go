//go:build linux

package kube

import (
	"context"
	"crypto/tls"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const soakSampleInterval = 20 * time.Second

// startSampling writes what the members and the mirror use to a CSV file, which benchmarks/soak plots.
func (s *soak) startSampling(t *testing.T, path string) (stop func()) {
	t.Helper()
	file, err := os.Create(path)
	require.NoError(t, err)
	fmt.Fprintln(file, "member,minute,RSS MiB,heap MiB,goroutines,descriptors,disk MiB,store MiB")
	config := s.storeTLS(t)
	urls := map[string]string{soakMirrorName: s.mirrorURL(clientPort)}
	for i, m := range s.store {
		urls[m.name] = s.endpoints(clientPort)[i]
	}
	began := now()
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for ; ctx.Err() == nil; pauseFor(ctx, soakSampleInterval) {
			for name, url := range urls {
				if g := gauges(ctx, config, url); g["etcd_mvcc_db_total_size_in_bytes"] > 0 {
					_, err := fmt.Fprintf(file, "%s,%.1f,%.0f,%.0f,%.0f,%.0f,%d,%.0f\n", name, now().Sub(began).Minutes(),
						g["process_resident_memory_bytes"]/(1<<20), g["go_memstats_heap_inuse_bytes"]/(1<<20), g["go_goroutines"], g["process_open_fds"],
						folderBytes(filepath.Join(s.dir, name+".data"))>>20, g["etcd_mvcc_db_total_size_in_bytes"]/(1<<20))
					assert.NoError(t, err)
				}
			}
		}
	})
	return func() {
		cancel()
		running.Wait()
		require.NoError(t, file.Close())
	}
}

// gauges returns the sum of each gauge of the member at url, or nil if it does not answer.
func gauges(ctx context.Context, config *tls.Config, url string) map[string]float64 {
	page, err := server.Fetch(ctx, config, url+"/metrics")
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, parseErr := parser.TextToMetricFamilies(strings.NewReader(page))
	if err != nil || parseErr != nil {
		return nil
	}
	sums := map[string]float64{}
	for name, family := range families {
		for _, m := range family.GetMetric() {
			sums[name] += m.GetGauge().GetValue()
		}
	}
	return sums
}

// folderBytes returns the size of the files below dir. It skips those that are deleted meanwhile.
func folderBytes(dir string) (bytes int64) {
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			bytes += info.Size()
		}
		return nil
	})
	return bytes
}
