package metrics

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	collectorpb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// collector is an OpenTelemetry collector that keeps the spans it receives.
type collector struct {
	collectorpb.UnimplementedTraceServiceServer
	addr string

	mu    sync.Mutex // guards the fields below; no other lock is taken while it is held
	spans []*tracepb.Span
	// resourceAttrs holds the sender's resource attributes.
	resourceAttrs map[string]string
}

func newCollector(t *testing.T) *collector {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	c := &collector{addr: l.Addr().String(), resourceAttrs: map[string]string{}}
	s := grpc.NewServer()
	collectorpb.RegisterTraceServiceServer(s, c)
	go func() { _ = s.Serve(l) }()
	t.Cleanup(s.Stop)
	return c
}

func (c *collector) Export(_ context.Context, r *collectorpb.ExportTraceServiceRequest) (*collectorpb.ExportTraceServiceResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, resource := range r.ResourceSpans {
		for _, a := range resource.GetResource().GetAttributes() {
			c.resourceAttrs[a.Key] = a.Value.GetStringValue()
		}
		for _, scope := range resource.ScopeSpans {
			c.spans = append(c.spans, scope.Spans...)
		}
	}
	return &collectorpb.ExportTraceServiceResponse{}, nil
}

// waitForSpan waits for the span of the given method. It returns that span and its children. The children are sorted
// by start time.
func (c *collector) waitForSpan(t *testing.T, method string) (span *tracepb.Span, children []*tracepb.Span) {
	t.Helper()
	require.Eventually(t, func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		i := slices.IndexFunc(c.spans, func(s *tracepb.Span) bool { return s.Name == method })
		if i < 0 {
			return false
		}
		span = c.spans[i]
		return true
	}, 20*time.Second, 10*time.Millisecond, "no span of %s", method)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.spans {
		if string(s.ParentSpanId) == string(span.SpanId) {
			children = append(children, s)
		}
	}
	slices.SortStableFunc(children, func(a, b *tracepb.Span) int { return int(int64(a.StartTimeUnixNano - b.StartTimeUnixNano)) })
	return span, children
}

// requireChildSpans checks that the children lie within the parent span and have the given names, in order. The names
// are separated by spaces.
func requireChildSpans(t *testing.T, span *tracepb.Span, children []*tracepb.Span, names string) {
	t.Helper()
	var got []string
	at := span.StartTimeUnixNano
	for _, c := range children {
		got = append(got, c.Name)
		require.Equal(t, span.TraceId, c.TraceId)
		require.GreaterOrEqual(t, c.StartTimeUnixNano, at, c.Name)
		require.GreaterOrEqual(t, c.EndTimeUnixNano, c.StartTimeUnixNano, c.Name)
		at = c.StartTimeUnixNano
		require.LessOrEqual(t, c.EndTimeUnixNano, span.EndTimeUnixNano, c.Name)
		require.NotEqual(t, tracepb.Status_STATUS_CODE_ERROR, c.GetStatus().GetCode(), "span %s was not finished", c.Name)
	}
	require.Equal(t, names, strings.Join(got, " "))
}

const (
	traceID         = "0123456789abcdef0123456789abcdef"
	sampledParent   = "00-" + traceID + "-00f067aa0ba902b7-01"
	unsampledParent = "00-" + traceID + "-00f067aa0ba902b7-00"
	fastExportEnv   = "OTEL_BSP_SCHEDULE_DELAY=50" // milliseconds
	putMethod       = "etcdserverpb.KV/Put"
	getMethod       = "etcdserverpb.KV/Range"
	deleteMethod    = "etcdserverpb.KV/DeleteRange"
)

func withTraceParent(ctx context.Context, parent string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "traceparent", parent)
}

// TestTracingConfigFile configures tracing with a file in kube-apiserver's format. The member must trace exactly the
// requests that the client marks as sampled.
func TestTracingConfigFile(t *testing.T) {
	binary := server.PebbledashOnly(t)
	to := newCollector(t)
	file := filepath.Join(t.TempDir(), "tracing.yaml")
	require.NoError(t, os.WriteFile(file, []byte("apiVersion: apiserver.config.k8s.io/v1\nkind: TracingConfiguration\nendpoint: "+to.addr+"\n"), 0o600))
	m := server.Run(t, server.Config{Binary: binary.Path, Name: "a", Args: []string{"--tracing-config-file=" + file}, Env: []string{fastExportEnv}})
	c := client(t, m)
	ctx := t.Context()

	_, err := c.Delete(ctx, "/registry/pods/a")
	require.NoError(t, err)
	_, err = c.Delete(withTraceParent(ctx, unsampledParent), "/registry/pods/a")
	require.NoError(t, err)
	_, err = c.Put(withTraceParent(ctx, sampledParent), "/registry/pods/a", "v")
	require.NoError(t, err)
	_, err = c.Get(withTraceParent(ctx, sampledParent), "/registry/pods/a")
	require.NoError(t, err)

	put, children := to.waitForSpan(t, putMethod)
	require.Equal(t, "\x01\x23\x45\x67\x89\xab\xcd\xef\x01\x23\x45\x67\x89\xab\xcd\xef", string(put.TraceId))
	require.Equal(t, "\x00\xf0\x67\xaa\x0b\xa9\x02\xb7", string(put.ParentSpanId))
	require.Equal(t, tracepb.Span_SPAN_KIND_SERVER, put.Kind)
	requireChildSpans(t, put, children, "pending evaluate log commit apply")
	get, children := to.waitForSpan(t, getMethod)
	requireChildSpans(t, get, children, "point read")

	to.mu.Lock()
	defer to.mu.Unlock()
	require.Equal(t, "pebbledash", to.resourceAttrs["service.name"])
	require.Equal(t, "a", to.resourceAttrs["service.instance.id"])
	require.False(t, slices.ContainsFunc(to.spans, func(s *tracepb.Span) bool { return s.Name == deleteMethod }),
		"requests that were not sampled must not be traced")
}

// TestDistributedTracing checks the tracing flags and spans that Pebbledash shares with etcd. Set
// PEBBLEDASH_CONFORMANCE_TARGET=etcd to run it against etcd.
func TestDistributedTracing(t *testing.T) {
	binary := server.Program(t)
	to := newCollector(t)
	m := server.Run(t, server.Config{Binary: binary.Path, Env: []string{fastExportEnv}, Args: []string{
		"--enable-distributed-tracing", "--distributed-tracing-address=" + to.addr,
		"--distributed-tracing-service-name=store", "--distributed-tracing-instance-id=one",
		"--distributed-tracing-sampling-rate=1000000",
	}})
	c := client(t, m)
	_, err := c.Put(t.Context(), "k", "v")
	require.NoError(t, err)
	span, _ := to.waitForSpan(t, putMethod)
	require.Empty(t, span.ParentSpanId)
	require.NotEmpty(t, span.TraceId)
	require.Subset(t, attributes(span), []string{
		"rpc.system.name=grpc", "rpc.method=etcdserverpb.KV/Put", "rpc.response.status_code=OK",
	})
	to.mu.Lock()
	require.Equal(t, "store", to.resourceAttrs["service.name"])
	require.Equal(t, "one", to.resourceAttrs["service.instance.id"])
	to.mu.Unlock()
}

func attributes(s *tracepb.Span) []string {
	var all []string
	for _, a := range s.Attributes {
		all = append(all, a.Key+"="+a.Value.GetStringValue())
	}
	return all
}

// TestTracesOfCluster traces a write and a linearizable read on a member that is not the sequencer.
func TestTracesOfCluster(t *testing.T) {
	binary := server.PebbledashOnly(t)
	to := newCollector(t)
	members := server.RunCluster(t, server.Config{Binary: binary.Path, Env: []string{fastExportEnv}, Args: []string{
		"--enable-distributed-tracing", "--distributed-tracing-address=" + to.addr, longElectionTimeoutFlag,
	}}, 3)
	var follower *clientv3.Client
	for _, m := range members {
		c := client(t, m)
		s, err := c.Status(t.Context(), m.Endpoint())
		require.NoError(t, err)
		if s.Leader != s.Header.MemberId {
			follower = c
		}
	}
	require.NotNil(t, follower)
	_, err := follower.Put(withTraceParent(t.Context(), sampledParent), "/registry/pods/a", "v")
	require.NoError(t, err)
	put, children := to.waitForSpan(t, putMethod)
	requireChildSpans(t, put, children, "forward wait")
	_, err = follower.Get(withTraceParent(t.Context(), sampledParent), "/registry/pods/a")
	require.NoError(t, err)
	get, children := to.waitForSpan(t, getMethod)
	requireChildSpans(t, get, children, "point wait read")
}

// TestNoCollector enables tracing while the collector is down. The member must still serve requests, and stop in time.
func TestNoCollector(t *testing.T) {
	m := server.Run(t, server.Config{Binary: server.PebbledashOnly(t).Path, Env: []string{fastExportEnv}, Args: []string{
		"--enable-distributed-tracing", "--distributed-tracing-address=127.0.0.1:1",
		"--distributed-tracing-sampling-rate=1000000",
	}})
	c := client(t, m)
	for range 100 {
		_, err := c.Put(t.Context(), "k", "v")
		require.NoError(t, err)
	}
	wall := clock.Real{}
	began := wall.Now()
	state, err := m.Stop()
	require.NoError(t, err)
	require.Zero(t, state.ExitCode())
	require.Less(t, wall.Since(began), 10*time.Second)
}
