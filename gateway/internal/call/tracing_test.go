package call

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"google.golang.org/grpc/metadata"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/tracing"
)

// These are the traceparent headers of a sampled call and of an unsampled call.
const (
	sampledParent   = "00-0123456789abcdef0123456789abcdef-00f067aa0ba902b7-01"
	unsampledParent = "00-0123456789abcdef0123456789abcdef-00f067aa0ba902b7-00"
)

// TestSampling sends sampled calls, unsampled calls, and calls without a trace context.
func TestSampling(t *testing.T) {
	r := tracetest.NewSpanRecorder()
	provider := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(r))
	begin := func(perMillion int32, parent string) (*tracedCall, context.Context) {
		ctx := t.Context()
		if parent != "" {
			ctx = metadata.NewIncomingContext(ctx, metadata.Pairs("traceparent", parent, "tracestate", "a=b"))
		}
		ctx, call := newTracer(provider, perMillion, clock.Real{}).begin(ctx, "/p.S/M")
		return call, ctx
	}
	call, ctx := begin(0, sampledParent)
	require.NotNil(t, call)
	require.NotNil(t, tracing.From(ctx))
	call.end(nil)
	require.Len(t, r.Ended(), 1)
	span := r.Ended()[0]
	require.Equal(t, "0123456789abcdef0123456789abcdef", span.SpanContext().TraceID().String())
	require.Equal(t, "00f067aa0ba902b7", span.Parent().SpanID().String())
	require.True(t, span.Parent().IsRemote())
	require.Equal(t, "a=b", span.SpanContext().TraceState().String())

	for _, parent := range []string{unsampledParent, ""} {
		call, ctx = begin(0, parent)
		require.Nil(t, call)
		require.Nil(t, tracing.From(ctx))
	}
	call, _ = begin(million, unsampledParent)
	require.Nil(t, call, "the client's trace context disables sampling")
	call, _ = begin(million, "")
	require.NotNil(t, call)
	call, _ = begin(0, "nonsense")
	require.Nil(t, call)
	call, _ = begin(million, "nonsense")
	require.NotNil(t, call, "an invalid traceparent must be ignored")

	n := 0
	for range 10_000 {
		if call, _ := begin(million/4, ""); call != nil {
			n++
		}
	}
	require.InDelta(t, 2500, n, 400)

	require.Nil(t, newTracer(nil, million, clock.Real{}))
	var none *tracedCall
	none.end(errors.New("a call that is not traced"))
}

// Untraced calls cost almost no allocations.
func TestUntracedCallAllocations(t *testing.T) {
	tr := newTracer(sdktrace.NewTracerProvider(), 0, clock.Real{})
	ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs("hasleader", "true"))
	require.Zero(t, testing.AllocsPerRun(100, func() { _, _ = tr.begin(ctx, "/p.S/M") }))
	ctx = metadata.NewIncomingContext(t.Context(), metadata.Pairs("traceparent", unsampledParent))
	require.LessOrEqual(t, testing.AllocsPerRun(100, func() { _, _ = tr.begin(ctx, "/p.S/M") }), 1.0)
}

// TestChildSpansAreDocumented checks that the table of spans in docs/monitoring.md matches childSpans exactly.
func TestChildSpansAreDocumented(t *testing.T) {
	page, err := os.ReadFile("../../../docs/monitoring.md")
	require.NoError(t, err)
	_, table, _ := strings.Cut(string(page), "| span | from | to |\n| --- | --- | --- |\n")
	var names []string
	for line := range strings.Lines(table) {
		name, ok := strings.CutPrefix(line, "| ")
		if !ok {
			break
		}
		name, _, _ = strings.Cut(name, " ")
		names = append(names, name)
	}
	var want []string
	for _, s := range childSpans {
		want = append(want, s.name)
	}
	require.Equal(t, want, names)
}

func BenchmarkTracing(b *testing.B) {
	provider := sdktrace.NewTracerProvider()
	for _, c := range []struct {
		name       string
		perMillion int32
		parent     string
	}{{"not sampled", 0, ""}, {"parent not sampled", 0, unsampledParent}, {"sampled", million, ""}} {
		b.Run(c.name, func(b *testing.B) {
			tr := newTracer(provider, c.perMillion, clock.Real{})
			md := metadata.Pairs("hasleader", "true")
			if c.parent != "" {
				md.Set("traceparent", c.parent)
			}
			ctx := metadata.NewIncomingContext(b.Context(), md)
			b.ReportAllocs()
			for b.Loop() {
				_, call := tr.begin(ctx, "/etcdserverpb.KV/Put")
				call.end(nil)
			}
		})
	}
}
