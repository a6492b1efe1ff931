//go:build linux

package kube

import (
	"bufio"
	"bytes"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"text/tabwriter"
	"time"
)

// report collects the rows of the summary that is logged at the end of a session.
type report struct {
	mu   sync.Mutex
	rows []row // guarded by mu

	// verified counts the API objects that were checked against an earlier response.
	verified atomic.Int64
}

type row struct{ label, value string }

func (r *report) addDuration(label string, took time.Duration) {
	r.add(label, fmt.Sprintf("%.2f s", took.Seconds()))
}

func (r *report) add(label, value string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.rows = append(r.rows, row{label, value})
}

// beginSubtest checks that all processes are running, and arranges for the subtest to appear in the report. Each
// subtest of a session must call it first.
func (c *cluster) beginSubtest(t *testing.T) {
	t.Helper()
	began := now()
	t.Cleanup(func() {
		verdict := "ok"
		if t.Failed() {
			verdict = "FAILED"
		}
		_, name, _ := strings.Cut(t.Name(), "/")
		c.report.add("  "+name, fmt.Sprintf("%.2f s  %s", now().Sub(began).Seconds(), verdict))
	})
	c.check(t)
}

// storeRequests counts kube-apiserver's requests to the store, by operation. The counts reveal failures that
// kube-apiserver does not log.
type storeRequests struct{ all, failed map[string]float64 }

// countStoreRequests reads the request counts from kube-apiserver's metrics.
func (c *cluster) countStoreRequests(t *testing.T) storeRequests {
	t.Helper()
	resp, err := c.api.Get(t.Context(), "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	counted := storeRequests{map[string]float64{}, map[string]float64{}}
	lines := bufio.NewScanner(resp.Body)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		sums := counted.all
		labels, ok := strings.CutPrefix(lines.Text(), "etcd_requests_total{")
		if !ok {
			sums = counted.failed
			// Kubernetes 1.38 and later count a failed comparison as an error. Skip such errors, because the store did
			// answer.
			labels, ok = strings.CutPrefix(lines.Text(), "etcd_request_errors_total{")
			if !ok || strings.Contains(labels, `reason="Conflict"`) {
				continue
			}
		}
		_, operation, _ := strings.Cut(labels, `operation="`)
		operation, _, _ = strings.Cut(operation, `"`)
		value, err := strconv.ParseFloat(labels[strings.LastIndex(labels, " ")+1:], 64)
		if err != nil {
			t.Fatal(err)
		}
		sums[operation] += value
	}
	if err := lines.Err(); err != nil {
		t.Fatal(err)
	}
	// The metrics also count a failure when kube-apiserver cancels its own watch. Find these cancellations in the log,
	// and subtract them.
	said, err := os.ReadFile(c.apiserver.log)
	if err != nil {
		t.Fatal(err)
	}
	counted.failed["listStream"] -= float64(bytes.Count(said, []byte("failed to sync with latest state: context canceled")))
	if len(counted.all) == 0 {
		t.Fatal("kube-apiserver's metrics do not count its requests to the store")
	}
	return counted
}

// wantNoFailures checks that no request to the store failed between two calls of countStoreRequests. Use it
// only if the store was up all that time.
func (c *cluster) wantNoFailures(t *testing.T, what string, before, after storeRequests) {
	t.Helper()
	var made []string
	for _, operation := range slices.Sorted(maps.Keys(after.all)) {
		made = append(made, fmt.Sprintf("%s %.0f", operation, after.all[operation]-before.all[operation]))
	}
	c.report.add("requests to the store "+what, strings.Join(made, ", "))
	for operation, failed := range after.failed {
		if n := failed - before.failed[operation]; n > 0 {
			t.Errorf("%.0f requests to the store %s failed: %s", n, what, operation)
		}
	}
}

func (r *report) String() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 3, ' ', 0)
	for _, row := range r.rows {
		_, _ = fmt.Fprintf(w, "%s\t%s\n", row.label, row.value)
	}
	_, _ = fmt.Fprintf(w, "API objects verified\t%d\n", r.verified.Load())
	_ = w.Flush()
	return b.String()
}
