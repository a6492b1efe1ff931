package gateway

import (
	"context"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

func recorder() (*tracetest.SpanRecorder, *sdktrace.TracerProvider) {
	r := tracetest.NewSpanRecorder()
	return r, sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(r))
}

// markSteps marks the given steps in a request's trace, one millisecond apart.
func markSteps(ctx context.Context, c *clock.Manual, passed ...tracing.Step) {
	for _, s := range passed {
		c.Advance(time.Millisecond)
		tracing.From(ctx).Mark(s)
	}
}

// spanTimes is a child span. Its times are in milliseconds since the start of its call.
type spanTimes struct {
	name     string
	from, to int
}

// spanTimesOf returns a call's root span, and the names and times of its child spans.
func spanTimesOf(t *testing.T, spans []sdktrace.ReadOnlySpan) (root sdktrace.ReadOnlySpan, got []spanTimes) {
	t.Helper()
	require.NotEmpty(t, spans)
	root = spans[len(spans)-1]
	for _, s := range spans[:len(spans)-1] {
		require.Equal(t, root.SpanContext().SpanID(), s.Parent().SpanID(), s.Name())
		require.Equal(t, root.SpanContext().TraceID(), s.SpanContext().TraceID(), s.Name())
		since := func(at time.Time) int { return int(at.Sub(root.StartTime()) / time.Millisecond) }
		got = append(got, spanTimes{s.Name(), since(s.StartTime()), since(s.EndTime())})
	}
	return root, got
}

func TestSpans(t *testing.T) {
	r, provider := recorder()
	c := clock.NewManual(time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC))
	store := newFakeStore()
	_, addr := serve(t, Config{TracerProvider: provider, TracesPerMillion: 1_000_000, Clock: c}, store)
	kv := pb.NewKVClient(dial(t, addr))
	// spans waits until the call's span has ended, which happens only after the answer is sent. It returns the
	// ended spans.
	spans := func() []sdktrace.ReadOnlySpan {
		require.Eventually(t, func() bool {
			all := r.Ended()
			return len(all) > 0 && all[len(all)-1].SpanKind() == trace.SpanKindServer
		}, 10*time.Second, time.Millisecond)
		all := r.Ended()
		r.Reset()
		return all
	}

	store.do = func(ctx context.Context, _ evaluate.Op) (evaluate.Result, error) {
		markSteps(ctx, c, tracing.Submitted, tracing.Evaluating, tracing.Evaluated, tracing.Proposed,
			tracing.Logged, tracing.Committed, tracing.Applied)
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	_, err := kv.Put(testContext(t), &pb.PutRequest{Key: []byte("k")})
	require.NoError(t, err)
	root, got := spanTimesOf(t, spans())
	require.Equal(t, "etcdserverpb.KV/Put", root.Name())
	require.False(t, root.Parent().IsValid())
	require.Equal(t, codes.Unset, root.Status().Code)
	require.Contains(t, root.Attributes(), attribute.String("rpc.response.status_code", "OK"))
	require.Contains(t, root.Attributes(), attribute.String("rpc.method", "etcdserverpb.KV/Put"))
	require.Equal(t, []spanTimes{
		{"pending", 1, 2}, {"evaluate", 2, 3}, {"log", 4, 5}, {"commit", 5, 6}, {"apply", 6, 7},
	}, got)

	// The entry commits before this member has logged it, so the step Logged is missing.
	store.do = func(ctx context.Context, _ evaluate.Op) (evaluate.Result, error) {
		markSteps(ctx, c, tracing.Submitted, tracing.Evaluating, tracing.Evaluated, tracing.Proposed,
			tracing.Committed, tracing.Applied)
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	_, err = kv.Put(testContext(t), &pb.PutRequest{Key: []byte("k")})
	require.NoError(t, err)
	_, got = spanTimesOf(t, spans())
	require.Equal(t, []spanTimes{{"pending", 1, 2}, {"evaluate", 2, 3}, {"log", 4, 5}, {"apply", 5, 6}}, got)

	// The spans of a failed call show where it failed.
	store.do = func(ctx context.Context, _ evaluate.Op) (evaluate.Result, error) {
		markSteps(ctx, c, tracing.Submitted)
		c.Advance(time.Second)
		return evaluate.Result{}, mvcc.ErrFutureRevision
	}
	_, err = kv.Put(testContext(t), &pb.PutRequest{Key: []byte("k")})
	require.Error(t, err)
	all := spans()
	root, got = spanTimesOf(t, all)
	require.Equal(t, []spanTimes{{"pending", 1, 1001}}, got)
	require.Equal(t, codes.Error, all[0].Status().Code)
	require.Equal(t, codes.Error, root.Status().Code)
	require.Equal(t, "OUT_OF_RANGE", root.Status().Description)

	store.read = func(ctx context.Context, _ evaluate.Op, _ bool) (evaluate.Result, error) {
		markSteps(ctx, c, tracing.ReadPointRequested, tracing.ReadPointReceived, tracing.Ready, tracing.Reading, tracing.Read)
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	_, err = kv.Range(testContext(t), &pb.RangeRequest{Key: []byte("k")})
	require.NoError(t, err)
	root, got = spanTimesOf(t, spans())
	require.Equal(t, "etcdserverpb.KV/Range", root.Name())
	require.Equal(t, []spanTimes{{"point", 1, 2}, {"wait", 2, 3}, {"read", 4, 5}}, got)

	// Trace a write that a member forwards to the sequencer.
	store.do = func(ctx context.Context, _ evaluate.Op) (evaluate.Result, error) {
		markSteps(ctx, c, tracing.Forwarded, tracing.Returned, tracing.Ready)
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	_, err = kv.Put(testContext(t), &pb.PutRequest{Key: []byte("k")})
	require.NoError(t, err)
	_, got = spanTimesOf(t, spans())
	require.Equal(t, []spanTimes{{"forward", 1, 2}, {"wait", 2, 3}}, got)

	store.stream = func(ctx context.Context, _ *evaluate.Range, emit func(...*mvccpb.KeyValue) error) (evaluate.Result, error) {
		markSteps(ctx, c, tracing.ReadPointRequested, tracing.Ready, tracing.Reading, tracing.Read)
		return evaluate.Result{Revision: fakeRevision}, emit()
	}
	stream, err := kv.RangeStream(testContext(t), &pb.RangeRequest{Key: []byte("k")})
	require.NoError(t, err)
	for err == nil {
		_, err = stream.Recv()
	}
	root, got = spanTimesOf(t, spans())
	require.Equal(t, "etcdserverpb.KV/RangeStream", root.Name())
	require.Equal(t, []spanTimes{{"point", 1, 2}, {"read", 3, 4}}, got)
}

// TestSpanOfQueue makes a write wait for the only seat.
func TestSpanOfQueue(t *testing.T) { withEachPath(t, testSpanOfQueue) }

func testSpanOfQueue(t *testing.T, choosePath func(*Server)) { //nolint:thelper // It is the body of a test.
	r, provider := recorder()
	store := newFakeStore()
	reg := prometheus.NewRegistry()
	limits, err := admission.New(admission.Config{MaxInflight: 2, MaxMutatingInflight: 2, Registerer: reg})
	require.NoError(t, err)
	_, addr := serve(t, Config{TracerProvider: provider, TracesPerMillion: 1_000_000, Admission: limits}, store, choosePath)
	kv := pb.NewKVClient(dial(t, addr))

	release := make(chan struct{})
	store.do = func(context.Context, evaluate.Op) (evaluate.Result, error) {
		<-release
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	const writes = 4
	done := make(chan error, writes)
	for range writes {
		go func() {
			_, err := kv.Put(testContext(t), &pb.PutRequest{Key: []byte("/registry/pods/a/b")})
			done <- err
		}()
	}
	waits := func() bool {
		families, err := reg.Gather()
		require.NoError(t, err)
		waiting := 0.0
		for _, f := range families {
			if f.GetName() == "pebbledash_flowcontrol_current_inqueue_requests" {
				for _, m := range f.GetMetric() {
					waiting += m.GetGauge().GetValue()
				}
			}
		}
		return waiting > 0
	}
	require.Eventually(t, waits, 10*time.Second, time.Millisecond)
	close(release)
	for range writes {
		require.NoError(t, <-done)
	}
	queued := func() (n int) {
		for _, s := range r.Ended() {
			if s.Name() == "queue" && s.Status().Code == codes.Unset {
				n++
			}
		}
		return n
	}
	require.Eventually(t, func() bool { return queued() > 0 }, 10*time.Second, time.Millisecond)
	require.Less(t, queued(), writes, "the first write must not be queued")
}
